package bus

// AppAccountLeftovers lists the grants, tokens and other records that refer to an application account by name. They
// remain when the account is removed from the servers, and would apply to a new account with the same name. Each list
// is sorted.
type AppAccountLeftovers struct {
	Account  AppAccount `json:"app_account"`
	Grants   []Handle   `json:"grants,omitempty" doc:"users with a grant that no listed group gives; also revoked ones, who keep it with a new key"`
	Tokens   []string   `json:"tokens,omitempty" doc:"IDs of the valid login tokens"`
	Defaults []Handle   `json:"defaults,omitempty" doc:"users whose default account it is"`
	Invites  []string   `json:"invites,omitempty" doc:"IDs of the open reusable invites that grant it"`
	Groups   []string   `json:"groups,omitempty" doc:"groups of single sign-on that grant it"`

	Workloads []string `json:"workload_logins,omitempty" doc:"each as NAME of MACHINE; it ends with that machine's grant"`

	// Grants and invites that have ended give no access by themselves.
	EndedGrants  []Handle `json:"ended_grants,omitempty" doc:"users who would get their former rights back from a grant that names none"`
	EndedInvites []string `json:"ended_invites,omitempty" doc:"IDs of reusable invites that would grant it after a renewal"`
}

// HasOnlyEnded reports whether l contains nothing but grants and invites that have ended.
func (l AppAccountLeftovers) HasOnlyEnded() bool {
	return len(l.Grants)+len(l.Tokens)+len(l.Defaults)+len(l.Invites)+len(l.Groups) == 0
}
