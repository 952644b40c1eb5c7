// Package reporting defines what a node's health check (package node) and its repairs (package repair) must agree on:
// how often the nodes report to each other, when a report expires, and how much it may contain.
package reporting

import (
	"time"

	"unibus.internal/bus/wire/protocol"
	"unibus.internal/services/membership/internal/rooms/traffic"
)

const (
	// CheckInterval is how often a node checks its nats-server and publishes a health report. It is a compromise,
	// because checks and reports cost resources even on an idle bus. CheckTimeout limits one check. It is shorter, so
	// that a hung server does not delay a report.
	CheckInterval = 2 * time.Second
	CheckTimeout  = 1500 * time.Millisecond
	// TTL is how long a peer's health report stays valid. It tolerates one lost report.
	TTL = 5 * time.Second
	// StatsInterval is how often a node publishes its stats.
	StatsInterval = traffic.Interval
	// StatsTTL is how long a node's stats stay valid. It tolerates one late message.
	StatsTTL = 2 * StatsInterval
)

// MinServingPeers is the number of other nodes that must serve before a node may leave: the quorum of three replicas.
const MinServingPeers = 2

// ControlAccount is the NATS account whose streams are health-checked every two seconds. The services write to it
// every second, so it is the first to show that the store rejects writes. Its number of streams does not grow with the
// number of rooms. The account with the rooms' streams is checked with the stats.
const ControlAccount = "CTRL"

// StatsSubject returns the subject on which a node publishes its stats, its message counts and its copy progress.
func StatsSubject(node string) string { return protocol.NodeSubject(node) + ".measures" }
