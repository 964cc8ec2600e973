// A module of its own, so that the users of our library do not inherit its requirements.
module github.com/opencurve/curve-nbd/scripts/image

go 1.27.0

require github.com/google/go-containerregistry v0.22.1

require (
	github.com/klauspost/compress v1.21.1 // indirect
	github.com/opencontainers/go-digest v1.0.0 // indirect
	github.com/opencontainers/image-spec v1.1.1 // indirect
)
