package bus

import "time"

// HookInfo is one hook, without its secrets. Only HookCreated contains a secret.
type HookInfo struct {
	Room      RoomID           `json:"room" doc:"The ID of the room that the webhook publishes to, or that the read token reads."`
	Name      HookName         `json:"name" doc:"The name of the webhook or read token, which is unique within its room."`
	Handle    Handle           `json:"handle" doc:"The username under which the webhook publishes."`
	SignPub   UserKey          `json:"sign_pub" doc:"Each webhook or read token has a user of its own. This is that user's public key, in hex."`
	NKey      string           `json:"nkey" doc:"Each webhook or read token has a user of its own. This is that user's public nkey."`
	Topic     string           `json:"topic"`
	Template  string           `json:"template,omitempty"`
	CreatedAt time.Time        `json:"created_at"`
	CreatedBy string           `json:"created_by" doc:"The public nkey of the user who created the webhook or read token, or 'direct' if an operator bypassed this API with the cluster's emergency key."` // nkey, or "direct"
	ExpiresAt *time.Time       `json:"expires_at"`
	Secrets   []HookSecretInfo `json:"secrets" doc:"Who was shown each of the webhook's valid secrets, and when it expires, newest first. The secrets themselves aren't included. Empty if the webhook has expired."`
	Signed    bool             `json:"signed,omitempty" doc:"True if senders can authenticate to the webhook by signing the request body, instead of sending its secret."`
	Reads     bool             `json:"reads,omitempty" doc:"True if this is a read token, which can read the room but can't publish."`
	// Stopped reports that the read token is invalid until it is renewed, because the user who saw it has lost access.
	Stopped  bool   `json:"stopped,omitempty" doc:"True if this token for reading the room was disabled because a user who knows its secret has lost access. Renew it to get a new secret that works."`
	Revision uint64 `json:"revision" doc:"The version number of the webhook's record, which increases whenever the webhook changes."`

	ExpectSeconds int64 `json:"expect_seconds,omitempty" doc:"An alert is raised if the webhook receives nothing for this many seconds."` // see Hook.ExpectSeconds

	// SeenThrough is set only in a list of the credentials that a user may know, if the user has not seen this secret themselves.
	SeenThrough Handle `json:"seen_through,omitempty" doc:"Only set when listing the secrets that a person may know. It names the service account that was shown this webhook's secret. The person wasn't shown it, but may have that account's private key."`
	// SeenOnlyOld is set in the same lists, if the user knows only a secret that a renewal has replaced.
	SeenOnlyOld bool `json:"seen_only_old,omitempty" doc:"Only set when listing the secrets that a person may know. True if the webhook has been renewed, and the person knows only an old secret that will soon expire."`
}

// HookSecretInfo describes one secret of a webhook: who was shown it, and when it expires.
type HookSecretInfo struct {
	SeenBy string     `json:"seen_by" doc:"The public nkey of the user who was shown the secret, or 'direct' if an operator bypassed this API with the cluster's emergency key."`
	Handle Handle     `json:"handle" doc:"The username of the user who was shown the secret."` // handle of the user in SeenBy, if there is one
	MadeAt time.Time  `json:"made_at"`
	Until  *time.Time `json:"until" doc:"When the secret expires, or null if it never does."`
}

// HookCreated is a hook with its newest secret. The secret is returned only once.
type HookCreated struct {
	Hook   HookInfo `json:"hook"`
	Secret string   `json:"secret" doc:"The webhook's secret, starting with ubh_. Anyone who has it can publish to the webhook's room over HTTP. If it was created as a read token, they can read the room instead."`
	Change Change   `json:"change"`
}
