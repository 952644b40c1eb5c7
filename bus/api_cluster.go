package bus

import "time"

// ConnectionInfo is one open connection of a user. The client chooses Name, Lang and
// Version. The server measures the rest.
type ConnectionInfo struct {
	Server        string    `json:"server" doc:"The node that the client is connected to."`
	CID           uint64    `json:"cid" doc:"The nats-server connection ID, which is unique on that server until it restarts."`
	SignPub       UserKey   `json:"sign_pub" doc:"The public key, in hex, of the user that the client is logged in as."`
	NKey          string    `json:"nkey" doc:"The public nkey of the user that the client is logged in as."`
	Handle        Handle    `json:"handle" doc:"The username that the client is logged in as."`
	Machine       bool      `json:"machine,omitempty"`
	Suspended     bool      `json:"suspended" doc:"True if the user is suspended. The connection receives no messages until they are resumed."`
	Address       string    `json:"address"` // host:port
	Since         time.Time `json:"since" doc:"When the client connected."`
	LastActivity  time.Time `json:"last_activity"`
	Name          string    `json:"name" doc:"The connection name that the client chose, truncated to 64 bytes."`
	Lang          string    `json:"lang"`
	Version       string    `json:"version"`
	Subscriptions int       `json:"subscriptions"`
	InMsgs        int64     `json:"in_msgs" doc:"The number of messages received from the client."`
	OutMsgs       int64     `json:"out_msgs"`
	InBytes       int64     `json:"in_bytes" doc:"The number of bytes received from the client."`
	OutBytes      int64     `json:"out_bytes"`
	PendingBytes  int64     `json:"pending_bytes" doc:"The bytes that the server has buffered, waiting for the client to read them."`
	Line          bool      `json:"line" doc:"True if this is an extra connection that bypasses NATS, which the client opened for faster publishing to rooms that store their messages."`

	Account AppAccount `json:"app_account,omitempty" doc:"The application account that the client is connected to. Omitted if it is connected to the built-in NATS account that holds the rooms."`
	Token   string     `json:"token_id,omitempty" doc:"The ID of the login token that the client used. Omitted if it logged in with an nkey."`
	Leaf    bool       `json:"leaf_node,omitempty" doc:"True if this is a NATS leaf node connection. The leaf node's own clients aren't listed."`

	Workload string `json:"workload_login,omitempty" doc:"If a pod or CI job logged in with a token from its platform, the name of the rule (workload login) that accepted it."`
	Instance string `json:"instance,omitempty" doc:"If the client logged in with a token from a platform such as Kubernetes, the pod or CI run that the token identifies, such as 'pod shop/billing-7d9f'."`
}

// ConnectionList lists open connections, sorted by server and cid. The connections to
// the servers in Missing are unknown.
type ConnectionList struct {
	Connections []ConnectionInfo `json:"connections"`
	Servers     string           `json:"servers" doc:"How many of the servers responded, such as 2/3."`
	Missing     []string         `json:"missing" doc:"Servers that didn't respond, whose connections aren't listed."`
	Next        string           `json:"next" doc:"The cursor for the next page. Pass it as the after parameter. Empty on the last page."`

	IsPartial bool `json:"partial,omitempty" doc:"True if the list is limited to the caller's own connections and those to the accounts in which they have full or read-only access."`
}

// Cluster is the state of all nodes, as far as one node knows it.
type Cluster struct {
	Node  string        `json:"node" doc:"The name of the node that answered this request."`
	Nodes []ClusterNode `json:"nodes"`
	Size  int           `json:"size,omitempty" doc:"The number of nodes in the cluster, if known. This can be more than the entries in the nodes field, which only lists nodes that the responding node has heard from since it started."`

	// Level is the cluster's storage format. While it is below NewestLevel, an upgrade is unfinished: the cluster
	// writes in the older format, so that any node can be rolled back.
	Level       int      `json:"level" doc:"The cluster's storage format version. If it is lower than newest_level, the newest that this node supports, an upgrade is unfinished and the nodes can still be rolled back."`
	NewestLevel int      `json:"newest_level" doc:"The newest storage format version that the responding node supports."`
	Older       []string `json:"older" doc:"Services that must be upgraded before the cluster can switch to the newest storage format version (newest_level)."`

	Limits []Limit `json:"limits" doc:"Capacity limits and their usage. Limits for individual rooms and users are only listed once they are 25% used."`

	MaxQueuesPerRoom int `json:"max_queues_per_room,omitempty"` // as the responding node enforces it

	Links []LinkFault `json:"links,omitempty" doc:"Links between nodes that have been down or congested for a while."`

	Backups *BackupStatus `json:"backups,omitempty" doc:"The status of backups, if the responding node knows it."`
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
	DelayMS int64     `json:"delay_ms,omitempty" doc:"The round-trip time of a congested link, in milliseconds."`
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
	Why          string            `json:"why" doc:"The reason for the node's status, if it isn't serving."`
	Faults       []NodeFault       `json:"faults" doc:"The node's serious problems."`
	Warnings     []NodeFault       `json:"warnings" doc:"Problems that don't take the node out of service."`
	HeardMS      int64             `json:"heard_ms" doc:"The milliseconds since the node last reported its status."`
	AheadMS      int64             `json:"ahead_ms" doc:"How many milliseconds the node's clock is ahead of the responding node's, after allowing for network delay."`
	Server       string            `json:"server" doc:"The node's nats-server version."`
	MetaLeader   bool              `json:"meta_leader" doc:"True if the node is the JetStream meta leader."`
	Replicas     int               `json:"replicas" doc:"The number of streams that have a replica on the node."`
	Leads        int               `json:"leads" doc:"The number of streams that the node leads."`
	Space        NodeSpace         `json:"space"`
	Memory       NodeMemory        `json:"memory"`
	Streams      []NodeStream      `json:"streams" doc:"The 20 fullest streams that the node leads, fullest first."`
	Certificates []NodeCertificate `json:"certificates"`
	Messages     []int64           `json:"messages" doc:"The number of messages that users published in each of the last 60 minutes, oldest first."`

	// SingleReplicas names, as ACCOUNT/STREAM, the first 20 streams of application accounts whose only replica is on this node.
	SingleReplicas     []string `json:"single_replicas" doc:"Up to 20 application streams whose only replica is on this node, each as ACCOUNT/STREAM."`
	SingleReplicaCount int      `json:"single_replica_count"`

	Rates *NodeRates `json:"rates,omitempty" doc:"The messages per second that users are sending through this node. Omitted until the node has taken two measurements."`

	Notice    *NodeFault `json:"notice,omitempty" doc:"A warning from the node's /healthz response, about a problem that doesn't stop it from serving requests."`
	RoutePort int        `json:"route_port,omitempty" doc:"The port on which the node's nats-server accepts connections from the other servers."`

	// Notices lists the problems that the node's services report in its /healthz, including Notice.
	Notices []NodeFault `json:"notices,omitempty" doc:"All the problems that the node's services report in /healthz. Older releases omit this field."`

	// Copying is set while the node copies replicas from the others. Warnings then has one with the code FaultCopying.
	Copying *CopyProgress `json:"copying,omitempty" doc:"The node's progress in copying stream replicas from the other nodes. Omitted unless it is doing so."`
	// Starting is true after a restart, until the node has found out which replicas its server must copy. A node
	// reports this only about itself.
	Starting bool `json:"starting,omitempty" doc:"True if the node has just restarted, and is still working out which stream replicas it must copy from the other nodes. Only reported for the node that answered your request."`

	// Features lists the additions to the node's API that no storage format level implies, such as ReplaceMemberFeature.
	// It is empty if this node or the responding one is of an earlier release.
	Features []string `json:"features,omitempty" doc:"Optional API features that the node supports, such as replace-member. Empty if this node, or the one that answered your request, runs a release too old to report them."`
}

// NodeRates holds the messages per second that users sent in the ten seconds before At, without the traffic of unibus
// itself. The rates of all nodes add up to the rates of the cluster.
type NodeRates struct {
	At       time.Time     `json:"at"`
	Plain    float64       `json:"plain" doc:"The messages per second, across the whole cluster, in rooms that don't store messages. Only one node reports it, so that it is counted once. It is slightly older than the other rates."`
	Durable  float64       `json:"durable" doc:"The total rate of messages stored in the rooms whose JetStream streams this node leads."`
	Rooms    []MessageRate `json:"rooms" doc:"The message rates of the 20 busiest rooms whose JetStream streams this node leads."`
	Accounts []MessageRate `json:"accounts" doc:"The rate at which clients send to this node in each application account, including JetStream API calls and acks."`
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
	Used     uint64 `json:"used" doc:"The total size of the node's stream replicas."`
	Reserved uint64 `json:"reserved" doc:"The sum of the size limits of the node's streams."`
	Limit    uint64 `json:"limit" doc:"The node's JetStream storage limit."`
	Free     uint64 `json:"free" doc:"The free space on the node's file system."`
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
	Role     string    `json:"role" doc:"What the certificate is for: api (the HTTPS API), server (the NATS client port) or route (connections between nodes)."`
	NotAfter time.Time `json:"not_after"`
}
