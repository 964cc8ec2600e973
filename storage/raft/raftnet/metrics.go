package raftnet

import (
	"strconv"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/opencurve/curve-nbd/backend"
)

// stats has the counters since the start.
type stats struct {
	pings, heldVotes, campaigns, deaths, suspicions atomic.Int64
	// paused is how many pauses there are now.
	paused atomic.Int64
}

// Stats has the counters of a Net since its start.
type Stats struct {
	// Pings sent.
	Pings int64
	// HeldVotes counts votes that waited until a promise had run out.
	HeldVotes int64
	// Campaigns counts elections that this chunkserver began because a leader was dead or silent.
	Campaigns int64
	// Deaths counts peers found dead, Suspicions those found silent.
	Deaths, Suspicions int64
	// Paused is the number of followers whose replication is paused, summed over the groups that are led here.
	Paused int64
	// Gaps has the longest time between two pings from each peer.
	Gaps map[backend.ServerID]time.Duration
}

// Stats returns the counters.
func (n *Net) Stats() Stats {
	s := Stats{
		Pings: n.stats.pings.Load(), HeldVotes: n.stats.heldVotes.Load(), Campaigns: n.stats.campaigns.Load(),
		Deaths: n.stats.deaths.Load(), Suspicions: n.stats.suspicions.Load(), Paused: n.stats.paused.Load(),
		Gaps: map[backend.ServerID]time.Duration{},
	}
	for id, p := range *n.peers.Load() {
		p.mu.Lock()
		s.Gaps[id] = time.Duration(p.gap)
		p.mu.Unlock()
	}
	return s
}

var (
	descPings      = desc("pings_total", "Pings sent.")
	descHeldVotes  = desc("held_votes_total", "Votes held back until a promise to the leader had run out.")
	descCampaigns  = desc("campaigns_total", "Elections held because a leader's process was lost.")
	descDeaths     = desc("peer_deaths_total", "Peers found dead: refused connections or restarts.")
	descSuspicions = desc("peer_suspicions_total", "Peers found silent. Alert when peers live: they, the network or this process stall.")
	descPaused     = desc("paused_followers", "Followers to which nothing is replicated, because their copyset is idle.")
	descGap        = prometheus.NewDesc("curve_raftnet_ping_gap_max_seconds", "Longest time between two pings from a peer.", []string{"peer"}, nil)
)

func desc(name, help string) *prometheus.Desc {
	return prometheus.NewDesc("curve_raftnet_"+name, help, nil, nil)
}

// Describe implements prometheus.Collector.
func (n *Net) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{descPings, descHeldVotes, descCampaigns, descDeaths, descSuspicions, descPaused, descGap} {
		ch <- d
	}
}

// Collect implements prometheus.Collector.
func (n *Net) Collect(ch chan<- prometheus.Metric) {
	s := n.Stats()
	for _, c := range []struct {
		desc  *prometheus.Desc
		value int64
	}{{descPings, s.Pings}, {descHeldVotes, s.HeldVotes}, {descCampaigns, s.Campaigns}, {descDeaths, s.Deaths}, {descSuspicions, s.Suspicions}} {
		ch <- prometheus.MustNewConstMetric(c.desc, prometheus.CounterValue, float64(c.value))
	}
	ch <- prometheus.MustNewConstMetric(descPaused, prometheus.GaugeValue, float64(s.Paused))
	for id, gap := range s.Gaps {
		ch <- prometheus.MustNewConstMetric(descGap, prometheus.GaugeValue, gap.Seconds(), strconv.FormatUint(uint64(id), 10))
	}
}
