package attach

// State is what an attachment may do with its volume. The values are sent to the MDS and shown to users.
type State string

const (
	// Standby is the state of a client that has not written, and reads without the volume's lease.
	Standby State = "standby"
	// Holding is the state of a client that has not written, at the gateway that owns the volume.
	Holding State = "holding"
	// Writing is the state of a client that relies on being the volume's writer, at the gateway that owns it.
	Writing State = "writing"
	// Returning is the state of a writer whose gateway has lost or closed the volume. Its requests wait until it is
	// known whether another has written meanwhile.
	Returning State = "returning"
	// Outdated is the state of a client that may have cached data which another writer has changed. All its requests
	// fail, at this gateway and at the next.
	Outdated State = "outdated"
	// Ended is the state of an attachment that has lost its volume for another reason. All its requests fail, but its
	// client may attach again.
	Ended State = "ended"
)

// Event is something that happens to an attachment.
type Event string

const (
	// Opened says that the attachment's gateway has become the owner of the volume.
	Opened Event = "opened"
	// Wrote says that the client is about to change the volume, or to keep a cache of it.
	Wrote Event = "wrote"
	// Taken says that the volume was opened elsewhere.
	Taken Event = "taken"
	// Returned says that the client has shown the stamp of an earlier attachment.
	Returned Event = "returned"
	// Cleared says that the gateway owns the volume again, and that no other client has written to it.
	Cleared Event = "cleared"
	// Displaced says that another writer has had the volume, or has it now.
	Displaced Event = "displaced"
	// Dropped says that the volume is gone, or that it was taken from an attachment whose Policy has EndsOnTakeover.
	Dropped Event = "dropped"
)

// States and Events list all values.
var (
	States = []State{Standby, Holding, Writing, Returning, Outdated, Ended}
	Events = []Event{Opened, Wrote, Taken, Returned, Cleared, Displaced, Dropped}
)

var transitions = map[State]map[Event]State{
	Standby:   {Opened: Holding, Returned: Returning, Displaced: Outdated, Dropped: Ended},
	Holding:   {Wrote: Writing, Taken: Standby, Returned: Returning, Displaced: Outdated, Dropped: Ended},
	Writing:   {Taken: Returning, Displaced: Outdated, Dropped: Ended},
	Returning: {Cleared: Writing, Displaced: Outdated, Dropped: Ended},
}

// After returns the state that follows an event. An event that the table does not list changes nothing.
func (s State) After(e Event) State {
	if next, changes := transitions[s][e]; changes {
		return next
	}
	return s
}

// Final reports whether the attachment will never serve a request again. It then no longer keeps its volume open.
func (s State) Final() bool { return s == Outdated || s == Ended }

// Unwritten says that the client works, and has not written.
func (s State) Unwritten() bool { return s == Standby || s == Holding }
