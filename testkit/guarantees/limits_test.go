package guarantees

import "slices"

// limit says why some cells of a rule are impossible. It must be a property of a protocol or of the design, and never a
// fault of the code.
type limit struct {
	// An empty list stands for all front ends, or all backends.
	fronts []*frontEnd
	kinds  []*backendKind
	reason string
}

func (l *limit) covers(f *frontEnd, b *backendKind) bool {
	return (l.fronts == nil || slices.Contains(l.fronts, f)) && (l.kinds == nil || slices.Contains(l.kinds, b))
}

func of[T any](some ...T) []T { return some }

var (
	noServers = &limit{nil, of(onDirectory),
		"A directory has no server but its gateway."}
	oneGateway = &limit{nil, of(onDirectory),
		"Only one process at a time can open a directory, so there is no second gateway."}
	// noRelay applies to every rule.
	noRelay = &limit{forwardedPaths, of(onDirectory),
		"A directory has one gateway, so no path to it is forwarded."}
	noPools = &limit{nil, of(onDirectory, onCurveBS),
		"Only a cluster of curve-nbd moves volumes between pools."}
	onlySends = &limit{nil, of(onCurveBS),
		"CurveBS keeps one snapshot of a volume, and a secondary needs two. So it sends rounds, but takes none."}
	unitsWait = &limit{allTargets, nil,
		"A unit is not ready while its volume is a secondary."}
	noChecksums = &limit{nil, of(onCurveBS),
		"CurveBS stores the data, and gives the gateway no checksums to verify."}
	unseenElsewhere = &limit{nil, of(onCurveBS),
		"Curve's list of clients has only addresses, and cannot tell a reader from a writer. A gateway enters it only to write, so other gateways neither see its attachments nor can wait for them, unless they share an MDS group."}
	newIdentity = &limit{nil, of(onCurveBS),
		"On CurveBS, a rollback puts a new volume in the place of the old one, so there is none for a client to return to. Its requests wait or fail until it is attached anew."}
	noMigration = &limit{of(viaDevice, viaNBD, viaVhost, viaISCSI, viaNVMe), of(onCurveBS),
		"On CurveBS, a write does not take a volume from a gateway that has it open. Only targets whose gateways share an MDS group pass it on."}
	noStandbyDevice = &limit{of(viaDevice), of(onCurveBS),
		"`map --standby` is refused on CurveBS, and any other writable device counts as a writer from its start."}

	oneDevice = &limit{of(viaDevice), nil,
		"Within one host, the source and the destination of a migration open the same device, so the gateway takes no part."}
	keepsItsStamp = &limit{of(viaDevice, viaVhost, viaLibrary), nil,
		"A device, a guest and a program know their volume and their stamp themselves, so the gateway needs no list of them, and never refuses a new one."}
	noUnits = &limit{of(viaDevice, viaNBD, viaVhost, viaLibrary), nil,
		"Only targets have units and hosts."}
	nbdFixedSize = &limit{of(viaNBD), nil,
		"NBD tells a client the size only when it connects."}
	ownRecords = &limit{forwardedPaths, of(onCurveBS),
		"On CurveBS, a multipath host is outdated only by a writer whose gateway shares the MDS group. Any other open looks like a failover."}
	unitHolds = &limit{allTargets, nil,
		"A unit has its volume while any host is logged in."}
	standbyPath = &limit{allTargets, nil,
		"A gateway forwards only to one that serves the same unit. While another gateway has the volume for a task or for another kind of client, the path is in standby and serves no IO."}
	opensAnew = &limit{of(viaLibrary), nil,
		"The library's gateway ends with its program. A program that opens the volume anew is a new client."}
	libraryWrites = &limit{of(viaLibrary), nil,
		"A writable disk of the library counts as a writer from its start."}
	noCommands = &limit{of(viaLibrary), nil,
		"The library's gateway takes no commands, and runs no tasks."}
	lockedByLibrary = &limit{of(viaLibrary), of(onDirectory),
		"While a program has a directory open, no command can reach its volumes."}
	sharedByDesign = &limit{append(of(viaDevice, viaNBD, viaLibrary), allTargets...), nil,
		"Only vhost-user tells the gateway when a guest runs. Other clients of one gateway share the volume."}
)
