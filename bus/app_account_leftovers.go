package bus

// AppAccountLeftovers lists the grants, tokens and other records that refer to an application account by name. They
// remain when the account is removed from the servers, and keep a new account from getting the same name. Each list
// is sorted.
type AppAccountLeftovers struct {
	Account  AppAccount `json:"app_account" doc:"The name of the removed application account."`
	Grants   []Handle   `json:"grants,omitempty" doc:"Users who are still recorded as having access to the removed account, apart from those who get it from a single sign-on group. Revoked users are included, because giving them a new key would restore their access."`
	Tokens   []string   `json:"tokens,omitempty" doc:"The IDs of login tokens for the removed account that are still valid."`
	Defaults []Handle   `json:"defaults,omitempty" doc:"Users who are still set to connect to the removed account when they log in with only their nkey."`
	Invites  []string   `json:"invites,omitempty" doc:"The IDs of reusable (multi-host) invites that still work, and give new users access to the removed account."`
	Groups   []string   `json:"groups,omitempty" doc:"The single sign-on groups that are still configured to give access to the removed account."`

	Owners []string `json:"owners,omitempty" doc:"The users, and the single sign-on groups (written as 'group NAME'), that would own the account again. They are also in grants and groups."`

	Workloads []string `json:"workload_logins,omitempty" doc:"The rules that let pods or CI jobs log in to the removed account, each written as 'RULE of USER'. A rule stops working when its user loses access to the account."`

	// Grants and invites that have ended give no access by themselves.
	EndedGrants  []Handle `json:"ended_grants,omitempty" doc:"Users whose access to the account has ended, but whose old permissions are still stored. Giving them access again without specifying permissions would restore the old ones."`
	EndedInvites []string `json:"ended_invites,omitempty" doc:"The IDs of reusable (multi-host) invites that no longer work, but would give access to the removed account again if an admin renewed them."`
}
