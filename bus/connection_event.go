package bus

import "time"

// ConnectionEventKind says whether a client's login was rejected, its connection was closed, it gets no replies, or it
// was denied a subject.
type ConnectionEventKind string

// The kinds of a ConnectionEvent.
const (
	Refusal    ConnectionEventKind = "refusal"
	Disconnect ConnectionEventKind = "disconnect"
	Stall      ConnectionEventKind = "stall"     // the connection is still open
	Violation  ConnectionEventKind = "violation" // the server denied a publish or a subscription
)

// NoRepliesReason is the reason of an event about a client that has sent messages and received none, while its user has
// a private inbox. Such a client has usually not set its inbox prefix.
const NoRepliesReason = "no_replies"

// ConnectionEvent summarizes the rejected logins, disconnects or permission violations of one user that have the same
// reason, account, token and subject. The nodes keep these events in memory for at most a week. The client chooses the
// values of Client and Subject, so display them only as text.
type ConnectionEvent struct {
	Kind    ConnectionEventKind `json:"kind" doc:"The type of event: refusal (a rejected login), disconnect, stall (an open connection that receives no replies), or violation (a denied publish or subscription)."`
	NKey    string              `json:"nkey,omitempty" doc:"The public nkey of the user whose login was rejected or who was disconnected. Omitted if the credential doesn't belong to any user."`
	Handle  Handle              `json:"handle,omitempty" doc:"The username of the user whose login was rejected or who was disconnected, if known."`
	Machine bool                `json:"machine,omitempty"`
	Account AppAccount          `json:"app_account,omitempty" doc:"The application account that the client was connected to or tried to log in to, if any."`
	Token   string              `json:"token_id,omitempty"`
	Reason  string              `json:"reason" doc:"A short code for the cause, such as token_ended or slow_consumer. Later releases may add more."`
	Subject string              `json:"subject,omitempty" doc:"For a violation, the subject that was denied. It can contain a bucket's key, so it is only shown to users with full or read-only access to the account. Treat it as untrusted text."`
	Explanation

	Count int       `json:"count" doc:"How many times the event occurred."`
	First time.Time `json:"first" doc:"When the event first occurred."`
	Last  time.Time `json:"last" doc:"When the event last occurred."`

	// Node, Address and Client are those of the last refusal or disconnect.
	Node    string `json:"node" doc:"The node on which the event last occurred."`
	Address string `json:"address"`
	Client  string `json:"client,omitempty" doc:"The connection name that the client chose. Treat it as untrusted text."`

	Unverified bool `json:"unverified,omitempty" doc:"True if the client claimed to be this user, by public key or token ID, but didn't prove it. The attempt may have come from someone else."`
	Routine    bool `json:"routine,omitempty" doc:"True if the event is normal, such as a client closing its own connection."`
	Recovered  bool `json:"recovered,omitempty" doc:"True if the user has successfully connected to the same account since this event."`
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
	Total      int               `json:"total" doc:"The number of events that match the request's filters. Only the newest 500 are listed."`
	KnownSince time.Time         `json:"known_since" doc:"When the recorded history begins. Earlier events are unknown."`

	IsPartial         bool               `json:"partial,omitempty" doc:"True if the list is limited to the caller's own events and those of the accounts in which they have full or read-only access."`
	ViolationCoverage *ViolationCoverage `json:"violation_coverage,omitempty" doc:"How complete the permission violations are. Omitted by older releases, which list none."`
}

// ViolationCoverage says how complete a list of permission violations is. Each node learns them from its server's log.
type ViolationCoverage struct {
	Since   time.Time `json:"since,omitzero" doc:"The time since which the nodes that aren't missing have all been reading their logs. Earlier violations may be unknown."`
	Missing []string  `json:"missing" doc:"The nodes that are down or can't read their server's log, whose violations are therefore unknown."`
}

// UserDiagnosis collects the information that explains why a user's applications work or fail.
type UserDiagnosis struct {
	Accounts []AppAccount `json:"app_accounts,omitempty" doc:"If present, the diagnosis only covers these application accounts."`

	User   UserInfo         `json:"user"`
	Grants []GrantInfo      `json:"grants" doc:"The user's access to application accounts, including accounts that they have lost access to, with the permissions that they last had there."`
	Tokens []LoginTokenInfo `json:"tokens" doc:"The user's login tokens, including expired and revoked ones."`

	Workloads []WorkloadInfo `json:"workload_logins,omitempty" doc:"The rules (workload logins) that let pods or CI jobs log in as this user, including those that no longer work."`

	Connections     []ConnectionInfo `json:"connections" doc:"The user's open connections. If there are more than 100, those with the most pending bytes are listed."`
	ConnectionCount int              `json:"connection_count"`
	Missing         []string         `json:"missing" doc:"The nodes that didn't respond, whose connections are therefore missing from the list."`

	Refusals    []ConnectionEvent `json:"refusals" doc:"The user's rejected logins, newest first."`
	Disconnects []ConnectionEvent `json:"disconnects" doc:"The user's disconnects, newest first."`
	Stalls      []ConnectionEvent `json:"stalls,omitempty" doc:"The user's open connections that receive no replies, usually because the client hasn't set its inbox prefix."`
	KnownSince  time.Time         `json:"known_since" doc:"When the recorded history begins. Earlier rejected logins and disconnects are unknown."`

	Violations        []ConnectionEvent  `json:"violations,omitempty" doc:"The user's permission violations, newest first."`
	ViolationCoverage *ViolationCoverage `json:"violation_coverage,omitempty" doc:"How complete the permission violations are. Omitted by older releases, which list none."`
}

// The kinds of attention items about applications.
const (
	AttentionLoginRefused  AttentionKind = "login_refused"
	AttentionSlowConsumer  AttentionKind = "slow_consumer"
	AttentionStreamRemoved AttentionKind = "stream_removed" // somebody has asked to delete or purge a stream
)

// Explanation describes in words why a login was rejected or a connection was closed.
type Explanation struct {
	Summary string `json:"summary" doc:"A description of what happened."`
	Advice  string `json:"advice,omitempty" doc:"Advice on how to fix the problem."`
	Next    string `json:"next,omitempty" doc:"A command that may help to fix the problem."`
}
