package bus

import "time"

// GroupLimit is a revocation or a set of limits that keeps a user from getting everything that their single sign-on
// groups grant in an account. It remains even while no group grants the account.
type GroupLimit struct {
	Account        AppAccount      `json:"app_account" doc:"The application account in which the user's access is capped."`
	Rights         *AccountRights  `json:"rights,omitempty" doc:"The most that the user's single sign-on groups may grant them in the account. If omitted, their access to the account is revoked."`
	MaxConnections ConnectionLimit `json:"max_connections,omitempty"`
	From           *time.Time      `json:"from,omitempty" doc:"When the restriction starts. If omitted, it already applies."`
	ExpiresAt      *time.Time      `json:"expires_at"`
}
