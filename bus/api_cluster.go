package bus

import "time"

// ConnectionInfo is one open connection of a user. The client chooses Name, Lang and
// Version. The server measures the rest.
type ConnectionInfo struct {
	Server        string    `json:"server"` // name of the node
	CID           uint64    `json:"cid"`    // unique until that server restarts
	SignPub       UserKey   `json:"sign_pub"`
	NKey          string    `json:"nkey"`
	Handle        Handle    `json:"handle"`
	Machine       bool      `json:"machine,omitempty"`
	Suspended     bool      `json:"suspended"` // the user is suspended, so the connection receives no messages
	Address       string    `json:"address"`   // host:port
	Since         time.Time `json:"since"`
	LastActivity  time.Time `json:"last_activity"`
	Name          string    `json:"name"`
	Lang          string    `json:"lang"`
	Version       string    `json:"version"`
	Subscriptions int       `json:"subscriptions"`
	InMsgs        int64     `json:"in_msgs"` // messages received from the client
	OutMsgs       int64     `json:"out_msgs"`
	InBytes       int64     `json:"in_bytes"`
	OutBytes      int64     `json:"out_bytes"`
	PendingBytes  int64     `json:"pending_bytes"` // buffered by the server until the client reads them
	Line          bool      `json:"line"`          // the connection is a publish stream to the node's recorder, for durable rooms

	Account AppAccount `json:"app_account,omitempty"` // absent for a connection to the rooms
	Token   string     `json:"token_id,omitempty"`    // the login token that the client has used in place of a key
	Leaf    bool       `json:"leaf_node,omitempty" doc:"the connection is the link of a leaf node, whose own clients are not listed"`

	Workload string `json:"workload_login,omitempty"` // the name of the workload login that has admitted the client
	Instance string `json:"instance,omitempty"`       // with Workload: the pod or run, such as "pod shop/billing-7d9f"
}

// ConnectionList lists open connections, sorted by server and cid. The connections to
// the servers in Missing are unknown.
type ConnectionList struct {
	Connections []ConnectionInfo `json:"connections"`
	Servers     string           `json:"servers"` // "2/3": servers that answered, of all servers
	Missing     []string         `json:"missing"`
	Next        string           `json:"next"` // API only: cursor for the next page; empty on the last page
}

// Cluster is the state of all nodes, as far as one node knows it.
type Cluster struct {
	Node  string        `json:"node"` // the node that responded
	Nodes []ClusterNode `json:"nodes"`
	Size  int           `json:"size,omitempty"` // the number of members, if known; Nodes lacks those that have not reported since Node started

	// Level is the cluster's storage format. While it is below NewestLevel, an upgrade is unfinished: the cluster
	// writes in the older format, so that any node can be rolled back.
	Level       int      `json:"level"`
	NewestLevel int      `json:"newest_level"` // newest level that the responding node can read
	Older       []string `json:"older"`        // services of a release that cannot read NewestLevel

	Limits []Limit `json:"limits"` // capacity limits; those of single rooms and users only if at least 25 % is used

	MaxQueuesPerRoom int `json:"max_queues_per_room,omitempty"` // as the responding node enforces it

	Links []LinkFault `json:"links,omitempty"` // the links between nodes that have been cut or congested for a while

	Backups *BackupStatus `json:"backups,omitempty"` // nil while the node does not know
}

// LinkState is what is wrong with a link.
type LinkState string

// The faults of a link.
const (
	LinkCut       LinkState = "cut"       // both nodes run, and no messages pass between them
	LinkCongested LinkState = "congested" // messages wait for seconds
)

// LinkFault is a fault of the link between two nodes. In a congestion, From is the node whose messages wait.
type LinkFault struct {
	From    string    `json:"from"`
	To      string    `json:"to"`
	State   LinkState `json:"state"`
	DelayMS int64     `json:"delay_ms,omitempty"` // the round trip of a congested link
}

// NodeStatus is the state of a node, as another node sees it.
type NodeStatus string

// The states of a node.
const (
	NodeServing      NodeStatus = "serves"
	NodeUnavailable  NodeStatus = "unavailable" // its /healthz is 503
	NodeOutOfService NodeStatus = "away"        // the node took itself out of service because of a fault
	NodeUnresponsive NodeStatus = "silent"      // the node sends no reports
)

// ClusterNode is the status of one node. Its measurements may be ten seconds older than its status. For a node that
// sends no reports, they are the last ones that arrived.
type ClusterNode struct {
	Node         string            `json:"node"`
	Status       NodeStatus        `json:"status"`
	Why          string            `json:"why"`
	Faults       []NodeFault       `json:"faults"`
	Warnings     []NodeFault       `json:"warnings"`    // problems that do not take the node out of service
	HeardMS      int64             `json:"heard_ms"`    // time since its last report
	AheadMS      int64             `json:"ahead_ms"`    // how far its clock is ahead of the answering node's, beyond what delay explains
	Server       string            `json:"server"`      // version of its nats-server
	MetaLeader   bool              `json:"meta_leader"` // it leads the meta group of JetStream
	Replicas     int               `json:"replicas"`    // number of streams that have a replica on it
	Leads        int               `json:"leads"`       // number of streams that it leads
	Space        NodeSpace         `json:"space"`
	Memory       NodeMemory        `json:"memory"`
	Streams      []NodeStream      `json:"streams"` // the 20 fullest streams that it leads, fullest first
	Certificates []NodeCertificate `json:"certificates"`
	Messages     []int64           `json:"messages"` // messages that users have published per minute, for the last 60 minutes, oldest first

	// SingleReplicas names, as ACCOUNT/STREAM, the first 20 streams of application accounts whose only replica is on this node.
	SingleReplicas     []string `json:"single_replicas"`
	SingleReplicaCount int      `json:"single_replica_count"`

	Rates *NodeRates `json:"rates,omitempty"` // absent until the node has measured twice

	Notice    *NodeFault `json:"notice,omitempty"`     // the problem that its /healthz names although it serves
	RoutePort int        `json:"route_port,omitempty"` // on which its server listens for the other nodes

	// Notices lists the problems that the node's services report in its /healthz, including Notice. Older nodes omit it.
	Notices []NodeFault `json:"notices,omitempty"`

	// Copying is set while the node copies replicas from the others. Warnings then has one with the code FaultCopying.
	Copying *CopyProgress `json:"copying,omitempty"`
	// Starting is true after a restart, until the node has found out which replicas its server must copy. A node
	// reports this only about itself.
	Starting bool `json:"starting,omitempty"`

	// Features lists the additions to the node's API that no storage format level implies, such as ReplaceMemberFeature.
	// It is empty if this node or the responding one is of an earlier release.
	Features []string `json:"features,omitempty"`
}

// NodeRates holds the messages per second that users sent in the ten seconds before At, without the traffic of unibus
// itself. The rates of all nodes add up to the rates of the cluster.
type NodeRates struct {
	At       time.Time     `json:"at"`
	Plain    float64       `json:"plain"`    // of all plain rooms, a period or two earlier; only one node reports it
	Durable  float64       `json:"durable"`  // stored by the durable rooms that this node leads
	Rooms    []MessageRate `json:"rooms"`    // the 20 busiest of these durable rooms
	Accounts []MessageRate `json:"accounts"` // sent to this node in each application account, with JetStream calls and acks
}

// MessageRate is the rate of a room or an application account.
type MessageRate struct {
	Name      string  `json:"name"`
	PerSecond float64 `json:"per_second"`
}

// NodeStream is the size of a stream and its limit, in bytes on each node.
type NodeStream struct {
	Stream   string `json:"stream"`
	Bytes    uint64 `json:"bytes"`
	MaxBytes uint64 `json:"max_bytes"`
}

// NodeSpace is the storage of a node, in bytes.
type NodeSpace struct {
	Used     uint64 `json:"used"`     // bytes in the node's replicas of the streams
	Reserved uint64 `json:"reserved"` // sum of the size limits of its streams
	Limit    uint64 `json:"limit"`    // JetStream's limit
	Free     uint64 `json:"free"`     // free bytes on the file system
}

// NodeMemory is the memory use of a node's nats-server, in bytes. Near Limit, the server spends its time on garbage
// collection. A Limit of 0 means no limit.
type NodeMemory struct {
	Used  int64 `json:"used"`
	Limit int64 `json:"limit"`
}

// NodeCertificate reports when one of a node's TLS certificates expires. Role names the certificate: "api" for the HTTP
// API, "server" for the client port of nats-server, and "route" for its connections to other nodes.
type NodeCertificate struct {
	Role     string    `json:"role"`
	NotAfter time.Time `json:"not_after"`
}
