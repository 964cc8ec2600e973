package main

// The sets "sole-writer" and "reader" measure one NBD client of a cluster, for a comparison with -old. The sole writer has
// written through its connection, so its reads need no confirmation by a quorum. The reader has not.

func confirmedServers(set string, c config) ([]*server, error) {
	front := tcpFront{"NBD", "", dialNBD}
	if set == "sole-writer" {
		front.dial = dialNBDAndWrite
	}
	s, err := front.server("cluster", c)
	return []*server{s}, err
}

func dialNBDAndWrite(address string) (lightClient, error) {
	client, err := dialNBD(address)
	if err != nil {
		return nil, err
	}
	return client, doBlock(client, true)
}
