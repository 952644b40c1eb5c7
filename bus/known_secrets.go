package bus

// DepartedUser is a revoked, suspended or expired user, with the credentials that they may know and that still work.
type DepartedUser struct {
	User UserInfo    `json:"user"`
	Left Credentials `json:"left" doc:"Everything that the user created or saw, and that still works."`

	// Account is set if the user has only lost the ownership of this account. Left then has only that account's credentials.
	Account AppAccount `json:"app_account,omitempty" doc:"Set if the user is listed as a former owner of this application account."`

	// Undecided is the part of Left that keeps the user's removal from being complete.
	Undecided Credentials `json:"undecided" doc:"The keys, tokens, webhooks and invites in left that no admin has chosen to keep. Each needs to be replaced, ended or kept."`
}

// AttentionKnownSecrets is the kind of attention item for a DepartedUser with undecided secrets.
const AttentionKnownSecrets AttentionKind = "known_secrets"

// ReasonKeepNeedsUpgrade is the reason why a cluster can't store the decision to keep secrets: its upgrade to storage
// format version 13 isn't finished.
const ReasonKeepNeedsUpgrade ErrorReason = "keep_needs_upgrade"
