# curve-nbd. `make` alone explains. Debian 12, with git, make and Go, is enough:
# the targets install what else they need.

FUZZTIME ?= 30s
GO ?= go
PREFIX ?= /usr/local
IMAGE ?= localhost/curve-nbd:latest

.DEFAULT_GOAL := help
.PHONY: help run test test-all test-faults test-kernel simulate check vuln bench conformance fuzz build deb image release install gen clean

help:
	@echo 'make run     build, serve ./data with a demo volume, print what to try; Ctrl-C stops'
	@echo 'make test    unit tests, simulations, the main job with real clients, two guests: 4 to 5 minutes, once compiled'
	@echo 'make test-all  every test, and the race detector: two hours or more'
	@echo 'make test-faults  the long form of the fault tests, with bounds on stalls: an hour'
	@echo 'make test-kernel  the long form of the kernel tests: hours of /dev/nbdX, iSCSI and accidents in guests'
	@echo 'make simulate  a campaign of the cluster simulation, for FOR (10m) or of SEEDS seeds'
	@echo 'make check   gofmt, vet, staticcheck, generated code, go.mod: what a commit must pass'
	@echo 'make vuln    known vulnerabilities in what the program calls; run it before a release'
	@echo 'make bench   compare with Ceph, nbdkit, qemu-nbd, go-nbd, tgt and gotgt, and draw bin/benchmarks.svg'
	@echo 'make conformance  libiscsi'"'"'s tests of iSCSI targets, ours beside tgt'
	@echo 'make fuzz    every fuzz target for FUZZTIME ($(FUZZTIME)) each'
	@echo 'make build   bin/curve-nbd'
	@echo 'make deb     bin/curve-nbd_VERSION_ARCH.deb'
	@echo 'make image   bin/curve-nbd-image.tar, the container image IMAGE ($(IMAGE))'
	@echo 'make release .deb, .rpm and tarball for amd64 and arm64, with checksums, in bin/release'
	@echo 'make install below PREFIX ($(PREFIX)), with systemd units and udev rules'
	@echo 'make gen     regenerate code from .proto files'
	@echo 'make clean   remove what was built (not ./data)'

# Fewer garbage collections save the compiler a sixth of its time. The tables for debuggers cost a tenth, and stack
# traces and profiles do not need them.
build:
	GOGC=400 GOMEMLIMIT=1GiB CGO_ENABLED=0 $(GO) build -trimpath -gcflags=all=-dwarf=false -ldflags=-w -o bin/ ./cmd/curve-nbd

deb:
	@scripts/deb.sh bin

image:
	CGO_ENABLED=0 $(GO) build -trimpath -ldflags='-s -w' -o bin/image/ ./cmd/curve-nbd
	@{ cat LICENSE; echo; scripts/notices.sh; } >bin/image/NOTICES
	@$(GO) -C scripts/image run . -program '$(CURDIR)/bin/image/curve-nbd' -notices '$(CURDIR)/bin/image/NOTICES' -tag '$(IMAGE)' -o '$(CURDIR)/bin/curve-nbd-image.tar'

release:
	@rm -rf bin/release
	@for arch in amd64 arm64; do GOARCH=$$arch scripts/package.sh bin/release deb rpm tar proxmox || exit; done
	@cd bin/release && sha256sum curve-nbd* >SHA256SUMS

install: build
	@scripts/install.sh --prefix '$(PREFIX)'

run:
	@scripts/deps.sh run
	@$(MAKE) --no-print-directory build
	@scripts/run.sh

test:
	@scripts/deps.sh quick
	@scripts/test.sh

test-all:
	@scripts/deps.sh test
	@scripts/deps.sh qemu
	@scripts/deps.sh monitoring
	@scripts/deps.sh minio
	@scripts/deps.sh helm
	@scripts/deps.sh openstack
	@scripts/test.sh all

test-faults:
	@scripts/deps.sh test
	@scripts/deps.sh qemu
	@scripts/test-faults.sh

test-kernel:
	@scripts/deps.sh test
	@scripts/deps.sh qemu
	@scripts/test-kernel.sh

simulate:
	@scripts/simulate.sh

check:
	@scripts/deps.sh check
	@scripts/check.sh

vuln:
	$(GO) run golang.org/x/vuln/cmd/govulncheck@v1.11.0 $(if $(VULNDB),-db '$(VULNDB)') ./cmd/curve-nbd

bench:
	@scripts/deps.sh bench
	@scripts/deps.sh ceph
	@$(MAKE) --no-print-directory build
	@scripts/bench.sh -rounds 5 -set life-cluster,life,life-delay,near,far,bulk,goroutines,copysets,file,memory,tls,iscsi-file,iscsi-memory,nvme,nvme-idle,forwarded,login,vhost,vhost-cluster,vhost-neighbours -chart bin/benchmarks.svg

conformance:
	@scripts/iscsi-conformance.sh

fuzz:
	@FUZZTIME=$(FUZZTIME) scripts/fuzz.sh

gen:
	@scripts/deps.sh check
	@scripts/gen.sh

clean:
	rm -rf bin .cache
	$(GO) clean -testcache
