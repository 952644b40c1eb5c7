package protocol

import (
	"time"

	"unibus.internal/bus"
)

// NodeSubjects matches the subjects on which nodes send their reports. They are in
// account CTRL, so only services can use them.
const NodeSubjects = nodePrefix + "*"

const nodePrefix = "unibus.node."

// NodeSubject returns the subject on which the membership service of a node publishes
// its NodeReport. It does so every two seconds, and at once when the report changes.
func NodeSubject(node string) string { return nodePrefix + node }

// NodeReport is the health report that a node publishes about itself to the services of all nodes. Its size does not
// depend on the number of rooms.
type NodeReport struct {
	V      int              `json:"v"`
	Node   string           `json:"node"`
	Time   time.Time        `json:"time"`             // by the node's wall clock, when it sent the report
	Able   bool             `json:"able"`             // the node's services and its nats-server are healthy
	Why    string           `json:"why,omitempty"`    // why its /healthz answers 503; empty if it answers 200
	Faults []bus.NodeFault  `json:"faults,omitempty"` // what the node cannot do now
	Away   bool             `json:"away,omitempty"`   // the node took itself out of service because of a fault
	Grant  string           `json:"grant,omitempty"`  // the node that this node allows to leave service
	Ahead  map[string]int64 `json:"ahead,omitempty"`  // ms by which the clocks of other nodes seem ahead, transmission time included
	API    string           `json:"api,omitempty"`    // host:port of its API
	NATS   string           `json:"nats,omitempty"`   // host:port of its nats-server, for clients

	Features []string `json:"features,omitempty"` // see ClusterNode
}
