package backend

import "time"

// MultipathHeartbeat is how often the owner of a multipath volume and its standbys call Meta.Renew.
const MultipathHeartbeat = 200 * time.Millisecond

// Presence is what the MDS knows of the owner of a volume, before its lease has expired.
type Presence uint8

const (
	// PresenceUnwatched means that the owner sends no heartbeats, and keeps its full lease time. An older MDS reports
	// nothing else.
	PresenceUnwatched Presence = iota
	// PresenceHeard says that the heartbeats of the owner arrive.
	PresenceHeard
	// PresenceSilent says that they have stopped. The owner may still serve its initiators.
	PresenceSilent
	// PresenceGone says that the owner's connection broke, and that it has not made a new one.
	PresenceGone
)

// Failed says whether OpenFailover takes the volume from such an owner.
func (p Presence) Failed() bool { return p == PresenceSilent || p == PresenceGone }
