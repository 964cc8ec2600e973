package member

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/doctor"
	"github.com/opencurve/curve-nbd/operate/host/site"
)

// diskPattern has the paths that can stand in the name of a unit, and in its commands.
var diskPattern = regexp.MustCompile(`^/[A-Za-z0-9_./:+-]{1,120}$`)

// checkDisks returns the paths of the disks without links and repetitions, and adds the findings about them.
func (p *planner) checkDisks(given []string) (disks []string, err error) {
	devices := map[string]string{p.Mounts.Of("/").Device: "the operating system"}
	for _, s := range p.chunkservers {
		devices[p.Mounts.Of(s.disk()).Device] = s.disk()
	}
	for _, name := range given {
		disk := site.Resolve(name)
		if slices.Contains(disks, disk) {
			continue
		}
		if err := p.Mounts.Check(filepath.Join(disk, diskDir), p.path(tlsDir)); err != nil {
			return nil, err
		}
		switch info, err := os.Stat(name); {
		case err != nil:
			return nil, plain.UsageErrorf("disk %q: %v: mount the disk, and give its mount point", name, err)
		case !info.IsDir():
			return nil, plain.UsageErrorf("disk %q is no directory: make a file system on the disk, mount it, and give its mount point", name)
		case !diskPattern.MatchString(disk):
			return nil, plain.UsageErrorf("disk %q: mount it on a path such as /srv/d1, of at most 120 letters, digits and _./:+-", disk)
		}
		mount := p.Mounts.Of(disk)
		if other, shared := devices[mount.Device]; shared && other != disk {
			p.find(doctor.Warning, disk+" shares its file system with "+other, "give each chunkserver a disk of its own")
		} else if !p.Mounts.InFstab(mount.Point) {
			p.find(doctor.Warning, mount.Point+" is not in /etc/fstab", "have it mounted at boot, or its chunkserver stays down after a reboot")
		}
		devices[mount.Device], disks = disk, append(disks, disk)
		p.checkAccess(disk)
		p.findings = append(p.findings, doctor.Disk(p.Mounts, disk)...)
	}
	return disks, nil
}

// checkAccess finds what keeps the servers' user from reaching a disk.
func (p *planner) checkAccess(disk string) {
	for dir := disk; dir != "/" && dir != p.Root; dir = filepath.Dir(dir) {
		if info, err := os.Stat(dir); err == nil && info.Mode()&0o011 == 0 {
			p.find(doctor.Warning, fmt.Sprintf("only its owner can enter %s", dir), "unless that is "+serverUser+", run `chmod o+x "+dir+"`")
		}
	}
}

// Examine checks the address, the units and the disks of a member. It reports nothing on another machine.
func (m Machine) Examine(ctx context.Context) (r doctor.Report, err error) {
	s, err := m.read()
	if err != nil || !s.member {
		return nil, err
	}
	if !s.hasAddress(ctx) && !s.profile.GatewayOnly {
		r = append(r, doctor.Finding{Check: "address", Level: doctor.Failed, Do: readdressHelp,
			What: fmt.Sprintf("the servers are set up for %s, but this machine's addresses are now %s", s.profile.Address, cmp.Or(listOf(ownAddresses()), "missing"))})
	}
	units := []string{gatewayUnit}
	for _, one := range slices.Concat(s.mds, s.chunkservers) {
		units = append(units, one.unit())
		if exists(one.DataDir) {
			r = append(r, doctor.Disk(m.Mounts, one.DataDir)...)
		} else {
			r = append(r, doctor.Finding{Check: "file system", Level: doctor.Failed, What: one.DataDir + " is missing",
				Do: "mount its disk; for a new disk, then run `curve-nbd cluster add-disk " + one.disk() + "`"})
		}
	}
	for _, unit := range units {
		if pid := m.Services.PID(ctx, unit); pid != 0 {
			r = append(r, doctor.OpenFiles(strings.TrimSuffix(unit, ".service"), pid))
		} else {
			r = append(r, doctor.Finding{Check: "units", Level: doctor.Failed, What: unit + " does not run", Do: "see `journalctl -u '" + unit + "'`"})
		}
	}
	return r, nil
}
