package bus

// AppAccountList lists application accounts, sorted by name.
type AppAccountList struct {
	Accounts []AppAccountInfo `json:"accounts"`
	// Missing names the nodes that have not answered. Their connections are not counted, and streams that only they have are not
	// listed.
	Missing []string `json:"missing"`
	// Leftovers lists the grants, tokens and other records that still refer to accounts which no server has. It is
	// absent if the query names a user.
	Leftovers []AppAccountLeftovers `json:"leftovers,omitempty" doc:"what is left of the accounts that no server has; only for admins and auditors"`
}

// AppAccountQuery selects application accounts. Users who aren't admins get only the accounts that they may use.
type AppAccountQuery struct {
	Account AppAccount
	User    string // only the accounts for which this user has a grant
}

// AppAccountInfo is the state of an application account.
type AppAccountInfo struct {
	Name      AppAccount       `json:"name"`
	Declared  bool             `json:"declared"`   // a server has it; otherwise only grants are left of it
	MissingOn []string         `json:"missing_on"` // nodes whose server lacks it, although another has it
	Limits    AppAccountLimits `json:"limits"`
	Usage     AppAccountLimits `json:"usage"` // the usage of each limit; Consumers counts those of the stream that has the most
	Users     int              `json:"users"` // number of users with a grant, among those that the query selects
	Streams   []AppStream      `json:"streams"`
	// Reservations is about ten seconds old. It is nil if a node has not reported its part, and with direct access.
	Reservations *AppReservations `json:"reservations,omitempty"`
	// Shares are those from and to this account that any server has.
	Shares []AppShareInfo `json:"shares,omitempty"`
	// Leaves is set if any server allows leaf nodes in this account.
	Leaves *LeafSettings `json:"leaves,omitempty" doc:"only if the account allows leaf nodes"`
	// StrictWildcards is set if every running server is nats-server 2.15.4 or later. See [SubjectPermissions.DecideIn].
	StrictWildcards bool `json:"strict_wildcards,omitempty" doc:"every running server refuses a subscription to a.> under the pattern a.*"`
}

// AppStream is a stream of an application account. Key-value buckets and object stores are streams too.
type AppStream struct {
	Account       AppAccount `json:"account"`
	Name          string     `json:"name"`
	Memory        bool       `json:"memory"`         // it is not stored on disk
	SingleReplica bool       `json:"single_replica"` // it is unavailable while its node is down, and lost with that node's disk
	Nodes         []string   `json:"nodes"`          // those that have reported a replica
	Leader        string     `json:"leader"`         // empty during an election, and without a quorum
	Messages      uint64     `json:"messages"`
	Bytes         uint64     `json:"bytes"` // of one replica
	Consumers     int        `json:"consumers"`
}

// FullName returns ACCOUNT/STREAM.
func (s AppStream) FullName() string { return string(s.Account) + "/" + s.Name }
