// Package faults injects faults into the connections between processes. Only tests may import it.
//
//   - Network has TCP proxies on loopback. They hold, delay and throttle the bytes from one party to
//     another, cut connections and refuse new ones.
//   - Streams is a proxy of one gRPC server. It passes every message to a hook, which may drop the
//     message, or keep it or a copy for later.
//   - Plan injects random faults, one after the other, from a seed.
//
// # Differences from a real network
//
// A proxy keeps the bytes of a held direction, while a real network loses them. The receiver sees
// no difference, as TCP sends them again once the partition is over. A proxy accepts new
// connections during a partition, but forwards nothing. If its target refuses connections, a proxy
// refuses them too, some milliseconds later.
//
// Close of a Network or a Streams ends its goroutines and waits for them.
package faults
