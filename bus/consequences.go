package bus

// UserAccess is a snapshot of one user's access, as the API describes it. The zero value is a user who does not exist.
// Entries that have ended or expired may stay in the lists, and count as absent.
type UserAccess struct {
	User   UserInfo         `json:"user"`
	Rooms  []RoomGrant      `json:"rooms,omitempty"`
	Grants []GrantInfo      `json:"grants,omitempty"`
	Tokens []LoginTokenInfo `json:"tokens,omitempty" doc:"The user's own login tokens."`
	Seen   Credentials      `json:"seen" doc:"Other users' keys and tokens whose secrets this user may know, because they created or were shown them. This includes what they did before replacing their own key."`

	Workloads []WorkloadInfo `json:"workload_logins,omitempty" doc:"The rules (workload logins) that let pods or CI jobs log in as this user with a token from their platform."`
}

// Credentials lists things that have a secret, without the secrets.
type Credentials struct {
	Keys    []UserInfo       `json:"keys,omitempty" doc:"Users whose private keys are affected: either the user's own key, if a change invalidates it, or those of service accounts that the user added, and whose keys they may have kept."`
	Tokens  []LoginTokenInfo `json:"tokens,omitempty"`
	Hooks   []HookInfo       `json:"hooks,omitempty" doc:"Webhooks and read tokens (secrets for publishing to or reading a room over HTTP), listed without the secrets themselves."`
	Invites []InviteInfo     `json:"invites,omitempty"`

	// Workload logins and issuers have no secret, but their creator may have specified a repository or keys that they
	// control.
	Workloads []WorkloadInfo `json:"workload_logins,omitempty" doc:"Rules that let pods or CI jobs log in with their platform's token. They contain no secret, but whoever created one could still log in if it trusts a repository that they control."`
	Issuers   []IssuerName   `json:"issuers,omitempty" doc:"The names of trusted token issuers, such as Kubernetes clusters, that the user configured. If the user supplied their own signing keys, they could still forge the issuer's tokens and log in."`

	// UnmarkedUsers were invited or added by the user, and aren't marked as machines. No record says whether they are
	// people with keys of their own, or applications whose key the user generated.
	UnmarkedUsers []Handle `json:"unmarked_users,omitempty" doc:"The usernames of users that this person invited or added, and who aren't marked as service accounts. If one is really an application, the person may have kept its private key. Most are people with their own keys, so an entry here with nothing else listed needn't be a problem."`
}

// Consequences describes the effects of a change on one user.
type Consequences struct {
	Grants []GrantDiff `json:"grants,omitempty" doc:"The application accounts in which the user gains, loses or gets different access, sorted by account."`

	// One change can both widen and narrow. If in doubt, both are set.
	Widens  bool `json:"widens,omitempty" doc:"True if the user gains a permission, or keeps one for longer."`
	Narrows bool `json:"narrows,omitempty" doc:"True if the user loses a permission, or keeps one for less time."`

	// LosesAccess is set if the user could use the bus, and now cannot, or is a member whose last room or grant has gone.
	LosesAccess bool `json:"loses_access,omitempty" doc:"True if the user can no longer use the cluster, or is an ordinary user who has no rooms or application accounts left."`

	// Ended lists the credentials that worked before the change and never work again, even if the change is undone. Each
	// token in it says why it has ended.
	Ended Credentials `json:"ended,omitzero" doc:"The credentials that the change permanently invalidates."`

	// Left lists the credentials in UserAccess.Seen that still work, and that give more than the user has after the
	// change, or will have after their expiry. It does not depend on the user's earlier rights, so a repeated revoke
	// lists the same credentials again.
	Left Credentials `json:"left,omitzero" doc:"Credentials that still work after the change, and whose secrets the user may know because they created or were shown them. Consider replacing them."`

	// Expiring lists the credentials that work now, and will end permanently at an expiry of the user or of a grant
	// that the change sets or brings forward.
	Expiring Credentials `json:"expiring,omitzero" doc:"Credentials that will stop working at the new expiry time of the user or their account access."`

	// StillEnded lists the workload logins that have ended with an earlier grant for an account that the user now gets again.
	StillEnded []WorkloadInfo `json:"still_ended,omitempty" doc:"Rules for logging in from pods or CI jobs (workload logins) that stopped working when the user previously lost access to the account. Giving the user access again doesn't restore them."`

	// LeftIn lists the application accounts in which the user loses permissions. What the user has set up there keeps
	// running regardless: streams with their schedules and republishing, and push consumers.
	LeftIn []AppAccount `json:"left_in,omitempty" doc:"Application accounts in which the user loses permissions. Review them, because anything that the user set up there, such as a push consumer, keeps running and may still send data out."`
}

// GrantDiff is the change of one user's access to one application account.
type GrantDiff struct {
	Account AppAccount `json:"app_account" doc:"The application account in which the user's access changes."`
	Before  *GrantInfo `json:"before,omitempty" doc:"The user's access before the change. Omitted if they had none."`
	After   *GrantInfo `json:"after,omitempty" doc:"The user's access after the change. Omitted if they lose it entirely."`

	// Added and Removed have the terms that come and go, one to an entry: "full", "subscribe-only", "allow publish orders.>",
	// the others of AccountRights.Terms, "at most 5 connections", "until 2027-01-02T15:04:05Z", "through a group",
	// "default" and "then subscribe-only".
	Added   []string `json:"added,omitempty" doc:"The permissions and limits that are added, as phrases such as 'allow publish orders.>' or 'at most 5 connections'."`
	Removed []string `json:"removed,omitempty" doc:"The permissions and limits that are removed, in the same form as added."`

	Widens  bool `json:"widens,omitempty" doc:"True if the user gains a permission in the account, or keeps one for longer."`
	Narrows bool `json:"narrows,omitempty" doc:"True if the user loses a permission in the account, or keeps one for less time."`
}
