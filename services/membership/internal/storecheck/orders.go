package storecheck

import (
	"maps"
	"path/filepath"
	"slices"
	"time"

	"unibus.internal/bus/stream"
)

// The check sees only its own node's files, and has no network. The membership service hears all nodes, and may not
// touch the store. So the check writes a Report, and the service answers with Orders. Each can write only its own file.

// DefaultReportPath is where the units keep the Report.
const DefaultReportPath = "/run/unibus-store/report.json"

// OrdersPath returns the file for the Orders that belong to a report.
func OrdersPath(reportPath string) string {
	if reportPath == DefaultReportPath {
		return "/run/unibus-membership/store-orders.json"
	}
	return filepath.Join(filepath.Dir(reportPath), "store-orders.json")
}

// Action is what the nodes have agreed to do with a replica.
type Action string

// The actions of an Order. All but Preserve wait for a restart of the server.
const (
	// ActionReplace discards a suspected replica with its Raft log, because another node has all that was confirmed.
	ActionReplace Action = "replace"
	// ActionRestore makes the suspected files the copy from which the other nodes recover.
	ActionRestore Action = "put_back"
	// ActionRestoreLog lets a held replica vote again. Its messages stay set aside.
	ActionRestoreLog Action = "put_log_back"
	// ActionPreserve keeps a copy of the files of an unsuspected replica, before that replica follows a suspected one.
	ActionPreserve Action = "preserve"
	// ActionRestart changes no file. It is for a replica that has failed in the memory of the server.
	ActionRestart Action = "restart"
	// ActionMarkEnd lets a replica of an application account do without the last messages of its Raft snapshot, which no node has.
	ActionMarkEnd Action = "mark_end"
)

// Orders is what the membership service tells the check.
type Orders struct {
	ServerVersion string           `json:"server_version,omitempty"`
	Level         stream.Level     `json:"level,omitempty"`   // the cluster has at least this level
	Streams       map[string]Order `json:"streams,omitempty"` // by ID

	Resync *ResyncOrder `json:"empty_start,omitempty"`
}

// hasMarkEndOrder reports whether the server stops for a ActionMarkEnd order.
func (o Orders) hasMarkEndOrder() bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(o.Streams)), func(order Order) bool { return order.Action == ActionMarkEnd })
}

// Order concerns one replica. It lapses when the facts from which it was made have changed.
type Order struct {
	FoundAt time.Time `json:"found,omitzero"` // of the notice that it answers
	Action  Action    `json:"action,omitempty"`
	// Index is the end of the replica's Raft log, in an order for a replica that is not suspected.
	Index uint64 `json:"index,omitempty"`

	// ConsumersChecked ends the notice's Exposure. Skipped then says what consumers may have skipped for good.
	ConsumersChecked bool   `json:"consumers_checked,omitempty"`
	Skipped          string `json:"skipped,omitempty"`
}

// ReadOrders reads the orders in a file. There are none if it is missing or cannot be read.
func ReadOrders(path string) (orders Orders) {
	if readJSON(path, &orders) != nil {
		return Orders{}
	}
	return orders
}

// WriteOrders replaces the orders in a file, so that the user of the server can read them.
func WriteOrders(path string, orders Orders) error { return writeJSON(path, orders, 0o644, false) }

// orderFor returns the order that answers a stream's notice, which may be the zero value.
func (o Orders) orderFor(stream string, n DamageNotice) Order {
	if order := o.Streams[stream]; order.FoundAt.Equal(n.FoundAt) {
		return order
	}
	return Order{}
}
