package scsi

// accessClass says which reservations exclude a command. The tables of SPC-4 (5.12.1) and SBC-3
// (4.17) come down to these bits.
type accessClass uint32

const (
	// accessRead commands read the medium or the unit's settings. The exclusive access types deny them.
	accessRead accessClass = 1 << iota
	// accessWrite commands change the medium: denied under all types.
	accessWrite
	// accessRegistered commands, such as MODE SELECT, are denied like writes.
	accessRegistered
	// accessOther commands are denied under a RESERVE only.
	accessOther
	// accessPersist commands are those of persistent reservations themselves,
	// which do not mix with RESERVE.
	accessPersist
	// accessReserve and accessRelease are RESERVE and RELEASE, denied once there
	// are registrations.
	accessReserve
	accessRelease
)

// denied returns the classes of commands that the persistent reservations deny to a nexus.
func (r *reservations) denied(initiator string, port uint16) (d accessClass) {
	if len(r.Registrations) > 0 {
		d |= accessReserve | accessRelease
	}
	if r.Type == noReservation || r.mayAccess(initiator, port) {
		return d
	}
	d |= accessWrite | accessRegistered
	if r.Type.exclusive() {
		d |= accessRead
	}
	return d
}

// mayAccess says whether the reservation lets a nexus do everything.
func (r *reservations) mayAccess(initiator string, port uint16) bool {
	if r.Type.forRegistrants() {
		return r.find(initiator, port) >= 0
	}
	return r.holds(initiator, port)
}

// startStopAccess is the class of START STOP UNIT: starting the unit is never denied.
func startStopAccess(c *Command) accessClass {
	if c.cdb[4]&0xf1 == 1 {
		return 0
	}
	return accessRegistered
}

func preventAccess(c *Command) accessClass {
	if c.cdb[4]&3 == 0 {
		return 0
	}
	return accessRegistered
}

// executeReserve serves RESERVE(6) and (10): the whole unit for the nexus.
func executeReserve(u *Unit, c *Command) verdict {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.reserved != nil && u.reserved != c.Nexus || len(u.persist.Registrations) > 0 {
		c.Status = ReservationConflict
		return done
	}
	u.reserved = c.Nexus
	u.refreshAccess()
	return done
}

// executeRelease ends a RESERVE of the same nexus. From any other nexus it succeeds without effect.
func executeRelease(u *Unit, c *Command) verdict {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.reserved == c.Nexus {
		u.reserved = nil
		u.refreshAccess()
	}
	return done
}
