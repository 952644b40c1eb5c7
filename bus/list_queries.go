package bus

// LoginTokenQuery selects login tokens. Admins and auditors get every user's. Other callers get their own, unless
// Account or the token with this ID belongs to an account in which they have full or read-only access.
type LoginTokenQuery struct {
	Account AppAccount
	User    string
	ID      string // a token's ID, or the start of one
}

// WorkloadQuery selects workload logins. Admins and auditors get every user's. Other callers get their own, unless they
// have full or read-only access to Account.
type WorkloadQuery struct {
	Account AppAccount
	User    string
}
