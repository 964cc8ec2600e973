//go:build race

package guarantees

// cellsAtOnce is low with the race detector. The cells share one process, and with it the heartbeats of a dozen clusters
// take so much CPU time that none keeps a leader.
const cellsAtOnce = 4
