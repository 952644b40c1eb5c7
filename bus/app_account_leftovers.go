package bus

// AppAccountLeftovers lists the grants, tokens and other records that refer to an application account by name. They
// remain when the account is removed from the servers, and would apply to a new account with the same name. Each list
// is sorted.
type AppAccountLeftovers struct {
	Account  AppAccount `json:"app_account"`
	Grants   []Handle   `json:"grants,omitempty" doc:"Users who have access to the account other than through a configured single sign-on group. Revoked users are included, because they would get it back with a new key."`
	Tokens   []string   `json:"tokens,omitempty" doc:"The IDs of the account's login tokens that are still valid."`
	Defaults []Handle   `json:"defaults,omitempty" doc:"Users who have this account as their default account."`
	Invites  []string   `json:"invites,omitempty" doc:"The IDs of open reusable invites that give access to the account."`
	Groups   []string   `json:"groups,omitempty" doc:"The single sign-on groups that give access to the account."`

	Workloads []string `json:"workload_logins,omitempty" doc:"The account's workload logins, each written as 'NAME of MACHINE'. A workload login stops working when its machine user loses access to the account."`

	// Grants and invites that have ended give no access by themselves.
	EndedGrants  []Handle `json:"ended_grants,omitempty" doc:"Users who no longer have access, but would get their previous permissions back if granted the account again without explicit permissions."`
	EndedInvites []string `json:"ended_invites,omitempty" doc:"The IDs of reusable invites that are no longer valid, but would give access to the account if they were renewed."`
}

// HasOnlyEnded reports whether l contains nothing but grants and invites that have ended.
func (l AppAccountLeftovers) HasOnlyEnded() bool {
	return len(l.Grants)+len(l.Tokens)+len(l.Defaults)+len(l.Invites)+len(l.Groups) == 0
}
