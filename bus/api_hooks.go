package bus

import "time"

// HookInfo is one hook, without its secrets. Only HookCreated contains a secret.
type HookInfo struct {
	Room      RoomID           `json:"room"`
	Name      HookName         `json:"name"`
	Handle    Handle           `json:"handle"` // handle of the hook's user
	SignPub   UserKey          `json:"sign_pub"`
	NKey      string           `json:"nkey"`
	Topic     string           `json:"topic"`
	Template  string           `json:"template,omitempty"`
	CreatedAt time.Time        `json:"created_at"`
	CreatedBy string           `json:"created_by"` // nkey, or "direct"
	ExpiresAt *time.Time       `json:"expires_at"`
	Secrets   []HookSecretInfo `json:"secrets"` // the valid ones, newest first; none if the hook has expired
	Signed    bool             `json:"signed,omitempty"`
	Reads     bool             `json:"reads,omitempty"` // the hook is a read token: it can read the room, and cannot post
	// Stopped reports that the read token is invalid until it is renewed, because the user who saw it has lost access.
	Stopped  bool   `json:"stopped,omitempty"`
	Revision uint64 `json:"revision"`

	ExpectSeconds int64 `json:"expect_seconds,omitempty"` // see Hook.ExpectSeconds

	// SeenThrough is set only in a list of the credentials that a user may know, if the user has not seen this secret themselves.
	SeenThrough Handle `json:"seen_through,omitempty" doc:"the machine that has seen the secret, and whose key the user may have"`
}

// HookSecretInfo describes one secret of a webhook: who was shown it, and when it expires.
type HookSecretInfo struct {
	SeenBy string     `json:"seen_by"` // nkey, or "direct"
	Handle Handle     `json:"handle"`  // handle of the user in SeenBy, if there is one
	MadeAt time.Time  `json:"made_at"`
	Until  *time.Time `json:"until"` // null if it never expires
}

// HookCreated is a hook with its newest secret. The secret is returned only once.
type HookCreated struct {
	Hook   HookInfo `json:"hook"`
	Secret string   `json:"secret"` // ubh_...: its holder can send as the hook, or read the room
	Change Change   `json:"change"`
}
