// Package client speaks the client's half of the NBD protocol. It copies volumes in and
// out, and the tests of the server use it.
//
// A connection has two phases, with types of their own:
//
//	Dial → Handshake: options, one at a time, in any order the caller likes
//	     → Go or ExportName → Wire: the transmission phase, bare
//	                        → Conn: requests in flight, replies by cookie
//
// Open does all of it for callers that only want an export.
//
// # Contract
//
//   - Handshake and Wire send what the caller asks for, even if the protocol
//     forbids it, as tests need.
//   - Every reply is checked in full: magic, cookie, chunk types and lengths,
//     that content chunks cover the read exactly once, that block status fits
//     the request and names a negotiated context. When a server breaks a rule,
//     the connection ends with an errProtocol that says which.
//   - Nothing the server sends makes the client allocate more than the limits
//     of limits.go; read data goes straight into the caller's buffer.
//   - An error reply is an *Error or an *OptionError. They match the sentinel
//     errors of package backend with errors.Is.
//   - Requests may be started from any goroutine, up to a window; one goroutine,
//     owned by Conn, reads replies. Close stops it and waits for it.
//   - A caller's buffer belongs to the connection from Start until the request is
//     complete. When the request's context ends before, the connection is closed:
//     there is no other way to get the buffer back.
//
// Handshake.StartTLS, or a Target with Encrypted, encrypts the connection.
package client
