package bus

// UserSetup is what a new user gets in the same write that registers their key.
type UserSetup struct {
	Machine    bool
	DisableKey bool // needs Machine: see UserPatch.DisableKey

	// Grants are made in order, so an account can have a permanent grant followed by a temporary exception.
	Grants []InitialGrant
}

// InitialGrant is a request that gives a new user access to an application account.
type InitialGrant struct {
	Account AppAccount
	Change  GrantChange
}

// MaxInitialGrants limits UserSetup.Grants.
const MaxInitialGrants = 8
