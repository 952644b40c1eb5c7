package storecheck

import (
	"maps"
	"path/filepath"
	"slices"
	"time"

	"unibus.internal/internal/atomicfile"
)

// The check sees only its own node's files, and has no network access. The membership service hears from all nodes, but
// may not touch the store. So the check writes a Report, and the service answers with Orders. Each can write only its
// own file.

// DefaultReportPath is where the systemd units keep the Report.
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

// The actions of an Order. All except ActionPreserve take effect when the server restarts.
const (
	// ActionReplace discards a damaged replica with its Raft log, because another node has all confirmed messages.
	ActionReplace Action = "replace"
	// ActionRestore makes the damaged files the source from which the other nodes recover.
	ActionRestore Action = "put_back"
	// ActionRestoreLog lets a held replica vote again. Its messages stay set aside.
	ActionRestoreLog Action = "put_log_back"
	// ActionPreserve backs up the files of an intact replica, before it follows a damaged leader.
	ActionPreserve Action = "preserve"
	// ActionRestart changes no files. It is for a replica that has failed only in the server's memory.
	ActionRestart Action = "restart"
	// ActionMarkEnd makes an application replica treat the last messages of its Raft snapshot as removed, because no
	// node has them.
	ActionMarkEnd Action = "mark_end"
)

// Orders is what the membership service tells the check.
type Orders struct {
	ServerVersion string           `json:"server_version,omitempty"`
	Streams       map[string]Order `json:"streams,omitempty"` // by ID

	Resync *ResyncOrder `json:"empty_start,omitempty"`

	// Verify lists the streams that another node wants to copy again. See Report.Verified.
	Verify []string `json:"verify,omitempty"`

	// LacksAssignments means that the server has forgotten consumers or streams, and may get them back at its next start.
	LacksAssignments bool `json:"lacks_assignments,omitempty"`
}

// hasMarkEndOrder reports whether any stream has an ActionMarkEnd order.
func (o Orders) hasMarkEndOrder() bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(o.Streams)), func(order Order) bool { return order.Action == ActionMarkEnd })
}

// Order is the nodes' instruction for one replica. It lapses when the facts that it was based on have changed.
type Order struct {
	FoundAt time.Time `json:"found,omitzero"` // of the notice that the order applies to
	Action  Action    `json:"action,omitempty"`
	// Index is where the replica's Raft log ends. It is set only in an order for a stalled replica.
	Index uint64 `json:"index,omitempty"`

	// ConsumersChecked clears the notice's Exposure. Skipped then describes what consumers may have skipped
	// permanently.
	ConsumersChecked bool   `json:"consumers_checked,omitempty"`
	Skipped          string `json:"skipped,omitempty"`
}

// ReadOrders reads the orders in a file. A missing or unreadable file has no orders.
func ReadOrders(path string) (orders Orders) {
	if readJSON(path, &orders) != nil {
		return Orders{}
	}
	return orders
}

// WriteOrders replaces the orders in a file, which it makes readable for the user that runs the server.
func WriteOrders(path string, orders Orders) error {
	return writeJSON(path, orders, 0o644, atomicfile.SyncNothing)
}

// orderFor returns the stream's order if it was given for this version of its damage notice, and otherwise the zero
// value.
func (o Orders) orderFor(stream string, notice DamageNotice) Order {
	if order := o.Streams[stream]; order.FoundAt.Equal(notice.FoundAt) {
		return order
	}
	return Order{}
}
