// Package stream has the connection handling that the front ends on sockets, such as NBD and iSCSI, share.
//
// A Server accepts connections, bounds their number, ends those whose peer stalls, and drains
// the others when the gateway stops. For each connection (Conn) the protocol gives it a Client,
// which reads requests and writes answers.
//
// A system call costs more than a cached request, so clients work in batches: Input reads as much as has arrived,
// Output writes many answers at once, and Writer sends the answers that other goroutines finish. On a socket the calls
// bypass the Go scheduler. Any other net.Conn, such as TLS, is read and written in the same batches. An idle connection
// holds no buffer.
//
// A deadline would cost a timer for each batch. Instead, Input and Output note when they begin to wait in the middle of
// a message, and one watchdog goroutine for each Server closes the connections that stall, up to one tick late. Waiting
// between requests is never a stall, so idle clients stay connected.
package stream
