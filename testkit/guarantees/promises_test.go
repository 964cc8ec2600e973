package guarantees

// promises has the titles of the README, in its order.
var promises = []promise{{
	title: "A crash of the gateway loses no acknowledged write",
	rules: []rule{
		{"A write that was not flushed is there after a crash of its gateway.", writeSurvivesCrash, nil},
	},
	elsewhere: []string{
		"In a directory, flushed writes survive a power cut.",                   // TestFlushedBlocksSurviveEveryPowerCut
		"In a cluster, acknowledged writes survive a power cut of all servers.", // TestPowerCutOfAllServersLosesNothingAcknowledged
	},
}, {
	title: "A failed server causes a pause, not an IO error",
	rules: []rule{
		{"Reads and writes go on after the leading chunkserver has ended.", leaderFails, of(noServers)},
	},
	elsewhere: []string{
		"Failover takes the [stated times](faults.md).",                                                                       // TestFaults
		"An open volume works without an MDS, except for the first write to a segment or a [guarded chunk](limits.md#locks).", // TestVolumeWithoutMDS
		"A second gateway takes over for iSCSI.",                                                                              // TestGatewayFailoverOverISCSI
		"A second gateway takes over for NVMe/TCP.",                                                                           // TestGatewayFailoverOverNVMe
	},
}, {
	title: "Corruption is detected",
	rules: []rule{
		{"The read of a damaged block fails in a directory, and repairs it in a cluster.", blockRots, of(noChecksums)},
	},
	elsewhere: []string{
		"A kill of the gateway does not make a damaged block valid.",                    // TestKillDoesNotMakeRotValid
		"After a crash, a cluster serves no block that its replicas have not verified.", // TestReadOfAnUnverifiedBlockWaitsForAPeer
	},
}, {
	title: "No read is stale",
	rules: []rule{
		{"Clients of one gateway see each other's writes.", clientsShare, nil},
		{"A reader sees each write that another gateway has acknowledged.", readerFollows, of(oneGateway, standbyPath)},
	},
	elsewhere: []string{
		"That holds while servers fail.",                   // TestRandomFaultsStayLinearizable
		"It holds while clocks stop and firewalls reject.", // TestClusterSurvivesFaults
	},
}, {
	title: "A copy shows one moment",
	elsewhere: []string{
		"The export of a volume in use shows one moment, or fails.",             // TestExportShowsOneMomentOrFails
		"So does `volume copy`.",                                                // TestCopyShowsOneMoment
		"An interrupted `import --overwrite` does not pass for a whole volume.", // TestInterruptedOverwriteDoesNotPassForWhole
	},
}, {
	title: "A volume has one writing gateway",
	rules: []rule{
		{"A second gateway cannot open a writer's volume as a disk.", secondGatewayIsRefused, nil},
		{"After a takeover, writes through the previous gateway fail.", takeoverFences, of(oneGateway)},
	},
}, {
	title: "An outdated client never writes again",
	rules: []rule{
		{"A client that has written fails once another writer has had the volume, also after that one has left.", outdatedWhileConnected, of(oneGateway, ownRecords)},
		{"It still fails after `serve --replace`.", fenceSurvivesReplace, of(oneGateway, ownRecords, opensAnew)},
		{"It fails if the other writer came during `serve --replace`.", outdatedDuringReplace, of(ownRecords, opensAnew)},
		{"It fails if the other writer came after a crash of its gateway.", outdatedAfterCrash, of(ownRecords, opensAnew)},
		{"It fails if the other writer came while its gateway was stopped, and after each further restart.", outdatedAfterRestart, of(ownRecords, opensAnew)},
		{"It fails if it has lost its connection, and the other writer came at the same gateway. `health` names the command that admits it.", outdatedAtItsOwnGateway, of(keepsItsStamp)},
		{"It does not reach the next volume of the same name.", nextVolumeIsNotReached, of(keepsItsStamp)},
		{"A host does not reach the next volume under the same number of a target.", nextUnitOfANumberIsNotReached, of(noUnits)},
	},
}, {
	title: "Routine work fences no client",
	rules: []rule{
		{"A writer goes on after crashes, restarts and replacements of its gateway.", ownRestartsAreHarmless, nil},
		{"A writer goes on after a client has only read while its gateway was stopped.", lookIsHarmless, nil},
		{"A writer goes on after a flatten while its gateway was stopped.", flattenIsHarmless, nil},
		{"A writer goes on after a move while its gateway was stopped.", moveIsHarmless, of(noPools)},
		{"A client that has not written goes on after other writers, and may then write. A device needs `--standby`.", unwrittenStandsBy, of(oneGateway, noStandbyDevice, libraryWrites)},
		{"A disk migrates back and forth between gateways, whether or not it is written in between.", migratesOften, of(oneGateway, libraryWrites, noMigration)},
		{"A host needs no command after it has crashed together with its gateway.", hostReboots, nil},
		{"A guest needs none after a restart, nor after a rollback while it was stopped.", stoppedGuestIsRolledBack, of(newIdentity)},
		{"A guest needs none after a migration there and back.", guestMigratesThereAndBack, of(oneGateway, libraryWrites, noMigration)},
		{"Hosts that share a unit never outdate each other.", hostsShareAUnit, of(noUnits)},
	},
}, {
	title: "A volume in use is protected",
	rules: []rule{
		{"Its gateway lists a client that reads, is idle or writes. Remove, purge, rename and rollback refuse and name it.", countsHere, of(noCommands)},
		{"So does every other gateway.", countsElsewhere, of(oneGateway, unseenElsewhere)},
		{"A client in standby still counts after the owner has left.", standbyCounts, of(oneGateway, unseenElsewhere)},
		{"No other gateway removes, renames or rolls back a writer's volume.", writerGuardsElsewhere, of(oneGateway)},
		{"A gateway that cannot list a client says that its list may be incomplete.", blindnessIsAdmitted, of(lockedByLibrary)},
		{"A socket or a target whose client has left holds nothing.", unusedHoldsNothing, of(lockedByLibrary)},
		{"An outdated client holds nothing.", outdatedHoldsNothing, of(oneGateway, unitHolds)},
	},
}, {
	title: "Changes to a volume take effect on every gateway",
	rules: []rule{
		{"A writer keeps its data through a flatten and the removal of the source.", flattenReachesWriter, of(noCommands)},
		{"A writer keeps its data through a move.", moveReachesWriter, of(noPools, noCommands)},
		{"A reader follows a flatten at another gateway.", flattenReachesReader, of(oneGateway, standbyPath)},
		{"A reader gets zeros after another gateway has flattened, trimmed and moved its clone.", moveReachesReader, of(noPools, standbyPath)},
		{"A reader whose gateway was stopped during a rollback gets the snapshot's data.", rollbackReachesReader, of(newIdentity)},
		{"A writer whose gateway was stopped during a rollback is outdated.", rollbackOutdates, of(opensAnew, newIdentity)},
		{"The writer of a clone keeps its data through a move of its source.", moveReachesClone, of(noPools, noCommands)},
		{"The next request after a resize can use the new space. A device must first get its size, within a second.", growthHere, of(nbdFixedSize, noCommands)},
		{"That also holds for a resize at another gateway.", growthElsewhere, of(oneGateway, nbdFixedSize, unseenElsewhere)},
	},
}, {
	title: "A mirror never shows half a round",
	rules: []rule{
		{"A client of a secondary gets the last complete round, and cannot write.", secondaryShowsARound, of(onlySends, unitsWait)},
		{"A volume with a client is not demoted.", clientKeepsThePrimary, of(noCommands)},
		{"A promoted volume has the last complete round, and takes writes.", promotedWorks, of(onlySends)},
		{"A writer whose gateway was stopped while its volume received a round is outdated after the promotion.", demotionOutdates, of(onlySends, opensAnew)},
	},
	elsewhere: []string{
		"That holds through crashes, partitions and restores, and two primaries never overwrite each other.", // TestMirrorsShowWholeRoundsAndLoseNothing
	},
}, {
	title: "A second running guest on a disk is refused",
	rules: []rule{
		{"All requests of a second guest at the same gateway fail, unless the disk is shared.", secondGuestIsRefused, of(sharedByDesign)},
		{"A disk migrates within one gateway.", migratesWithinHost, of(oneDevice)},
	},
}, {
	title: "The cluster and NBD use mutual TLS on the network",
	elsewhere: []string{
		"Servers accept only certificates of their cluster.", // TestClusterLetsInItsOwn
		"NBD clients need a certificate.",                    // TestClientsWithACertificate
	},
}, {
	title: "Memory is bounded",
	elsewhere: []string{
		"Many large writes over NBD leave the process within its bound.", // TestMemoryStaysBoundedUnderManyLargeWrites
		"Guests wait for memory.",         // TestQueuesThatAskForMoreThanTheClientsMemoryAllGetOn
		"iSCSI commands wait for memory.", // TestWritesBeyondAllMemory
		"NVMe commands wait for memory.",  // TestFullQueueNeedsBoundedMemoryAndCompletes
	},
}, {
	title: "Scripts and stored data survive upgrades",
	elsewhere: []string{
		"Every released name stays.",              // TestSurfaceIsKept
		"The stores of earlier releases open.",    // TestStoresOfReleasesOpen
		"The last release works beside this one.", // TestLastReleaseWorksWithThisProgram
	},
}}
