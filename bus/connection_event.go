package bus

import "time"

// ConnectionEventKind says whether a client's login was rejected, or its connection was closed.
type ConnectionEventKind string

// The kinds of a ConnectionEvent.
const (
	Refusal    ConnectionEventKind = "refusal"
	Disconnect ConnectionEventKind = "disconnect"
)

// ConnectionEvent summarizes the rejected logins, or the disconnects, of one user that have the same reason, account
// and token. The nodes keep these events in memory for at most a week. The client chooses the value of Client, so
// display it only as text.
type ConnectionEvent struct {
	Kind    ConnectionEventKind `json:"kind" doc:"refusal or disconnect"`
	NKey    string              `json:"nkey,omitempty" doc:"absent if the credential belongs to no user"`
	Handle  Handle              `json:"handle,omitempty"`
	Machine bool                `json:"machine,omitempty"`
	Account AppAccount          `json:"app_account,omitempty"`
	Token   string              `json:"token_id,omitempty"`
	Reason  string              `json:"reason" doc:"a short label, such as token_ended or slow_consumer; later releases may add some"`
	Explanation

	Count int       `json:"count"`
	First time.Time `json:"first"`
	Last  time.Time `json:"last"`

	// Node, Address and Client are those of the last refusal or disconnect.
	Node    string `json:"node"`
	Address string `json:"address"`
	Client  string `json:"client,omitempty" doc:"the name that the client has given itself"`

	Unverified bool `json:"unverified,omitempty" doc:"the client has named the user's key or token, but has not proven that it is the user"`
	Routine    bool `json:"routine,omitempty" doc:"nothing is wrong, as when a client closes its connection"`
	Recovered  bool `json:"recovered,omitempty" doc:"the user has connected to that account since"`
}

// ConnectionEventQuery selects refusals and disconnects. The zero value selects all that are not routine.
type ConnectionEventQuery struct {
	User    string
	Account AppAccount
	Since   time.Time
	All     bool // also routine ones
}

// ConnectionEventList lists refusals and disconnects, the newest first.
type ConnectionEventList struct {
	Events     []ConnectionEvent `json:"events"`
	Total      int               `json:"total" doc:"events has the newest 500"`
	KnownSince time.Time         `json:"known_since" doc:"what happened earlier is not known"`
}

// UserDiagnosis collects the information that explains why a user's applications work or fail. Permission violations
// appear only in the servers' logs.
type UserDiagnosis struct {
	User   UserInfo         `json:"user"`
	Grants []GrantInfo      `json:"grants" doc:"also the last grant for each account that the user has lost"`
	Tokens []LoginTokenInfo `json:"tokens" doc:"also those that have ended"`

	Workloads []WorkloadInfo `json:"workload_logins,omitempty" doc:"also those that have ended"`

	Connections     []ConnectionInfo `json:"connections" doc:"the 100 with the most pending bytes"`
	ConnectionCount int              `json:"connection_count"`
	Missing         []string         `json:"missing" doc:"the nodes that have not listed their connections"`

	Refusals    []ConnectionEvent `json:"refusals" doc:"the newest first"`
	Disconnects []ConnectionEvent `json:"disconnects" doc:"the newest first"`
	KnownSince  time.Time         `json:"known_since" doc:"earlier refusals and disconnects are not known"`
}

// The kinds of attention items about applications.
const (
	AttentionLoginRefused  AttentionKind = "login_refused"
	AttentionSlowConsumer  AttentionKind = "slow_consumer"
	AttentionStreamRemoved AttentionKind = "stream_removed" // somebody has asked to delete or purge a stream
)
