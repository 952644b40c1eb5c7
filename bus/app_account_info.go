package bus

// AppAccountList lists application accounts, sorted by name.
type AppAccountList struct {
	Accounts []AppAccountInfo `json:"accounts"`
	// Missing names the nodes that have not answered. Their connections are not counted, and streams that only they have are not
	// listed.
	Missing []string `json:"missing" doc:"Nodes that didn't respond. Their connections aren't counted, and streams stored only on them aren't listed."`
	// Leftovers lists the grants, tokens and other records that still refer to accounts which no server has. It is
	// absent if the query names a user.
	Leftovers []AppAccountLeftovers `json:"leftovers,omitempty" doc:"User permissions, tokens and other records that refer to accounts that no longer exist on any server. Only shown to admins and auditors."`
}

// AppAccountQuery selects application accounts. Users who aren't admins get only the accounts that they may use.
type AppAccountQuery struct {
	Account AppAccount
	User    string // only the accounts for which this user has a grant

	// SkipUsage allows the result to omit the accounts' usage, streams and StrictWildcards. That is much faster with many
	// accounts, because the servers needn't be asked about each one.
	SkipUsage bool
}

// AppAccountInfo is the state of an application account.
type AppAccountInfo struct {
	Name      AppAccount       `json:"name" doc:"The application account's name."`
	Declared  bool             `json:"declared" doc:"True if the account exists on at least one server. If false, the account is only listed because users are still recorded as having access to it."`
	MissingOn []string         `json:"missing_on" doc:"Nodes whose nats-server doesn't have this account, although another node's does."`
	Limits    AppAccountLimits `json:"limits"`
	Usage     AppAccountLimits `json:"usage" doc:"How much of each of its resource limits the account is using. For consumers, this is the count on the stream that has the most."`
	Users     int              `json:"users" doc:"The number of users who have access to the account. If the request has the user parameter, only that user is counted. Otherwise, only you are unless all_users is true."`
	AllUsers  bool             `json:"all_users,omitempty" doc:"True if users counts everyone, which requires the admin or auditor role, or full or read-only access to the account. You can then list everyone's grants, tokens and workload logins in this account too."`
	Streams   []AppStream      `json:"streams"`
	// Reservations is about ten seconds old. It is nil if a node has not reported its part, and with direct access.
	Reservations *AppReservations `json:"reservations,omitempty" doc:"The disk space and memory that the account's streams reserve with max_bytes, as of about ten seconds ago. Not available if any node's statistics are missing."`
	// Shares are those from and to this account that any server has.
	Shares []AppShareInfo `json:"shares,omitempty" doc:"The subjects, services and consumers that this account exports to other accounts, or imports from them."`
	// Leaves is set if any server allows leaf nodes in this account.
	Leaves *LeafSettings `json:"leaves,omitempty" doc:"The settings that a leaf node needs to connect. Only present if the account allows leaf nodes."`
	// AcceptsSingleReplicas turns off the warnings about the account's streams that have only one replica.
	AcceptsSingleReplicas bool `json:"accepts_single_replicas,omitempty" doc:"True if the account accepts the risk of streams with one replica, so that doctor and the alerts don't report them."`
	// StrictWildcards is set if every running server is nats-server 2.15.4 or later. See natsperm.DecideIn.
	StrictWildcards bool `json:"strict_wildcards,omitempty" doc:"True if every running server checks wildcards strictly, so that permission for a.* doesn't allow subscribing to a.>."`
}

// AppStream is a stream of an application account. Key-value buckets and object stores are streams too.
type AppStream struct {
	Account       AppAccount `json:"account" doc:"The application account that contains the stream."`
	Name          string     `json:"name"`
	Memory        bool       `json:"memory" doc:"True if the stream is stored in memory instead of on disk."`
	SingleReplica bool       `json:"single_replica" doc:"True if the stream has only one replica, so it is unavailable while that node is down, and is lost if its disk fails."`
	Nodes         []string   `json:"nodes" doc:"The nodes that reported having a replica of the stream."`
	Leader        string     `json:"leader" doc:"The node that leads the stream. Empty during an election or without a quorum."`
	Messages      uint64     `json:"messages"`
	Bytes         uint64     `json:"bytes" doc:"The size of one replica, in bytes."`
	Consumers     int        `json:"consumers"`
}

// FullName returns ACCOUNT/STREAM.
func (s AppStream) FullName() string { return string(s.Account) + "/" + s.Name }
