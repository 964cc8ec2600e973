// Package multipath has what a front end needs to offer one volume through several gateways, without forwarding.
//
// A Path is this gateway's way to a volume. It is active where the gateway owns the volume, and in standby elsewhere,
// and it decides when a standby takes over. A Table lets all sessions of a front end share one unit for each volume.
// Portals tells the gateways each other's addresses, for discovery.
package multipath
