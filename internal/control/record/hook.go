package record

import (
	"cmp"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/secrets"
)

// The limits of hooks.
const (
	HooksPerRoom = 10
	// HookOverlap is the time for which the previous secret stays valid after a
	// renewal.
	HookOverlap = time.Hour
	// maxHookSecrets is the largest number of stored secrets of a hook.
	maxHookSecrets = 8
)

// Hook is the part of a user record that makes the user a webhook. An application that posts to the API with the hook's
// secret stores a message in the room, with the hook as its sender. The hook's key has no private half, so a hook can
// neither connect nor sign.
//
// If Reads is set, the hook is a read token: its secret can read the room, and cannot post.
type Hook struct {
	Room     bus.RoomID   `json:"room"`
	Name     bus.HookName `json:"name"`
	Topic    string       `json:"topic"`              // default topic of its messages
	Template string       `json:"template,omitempty"` // text/template: see package hook
	Secrets  []HookSecret `json:"secrets"`            // newest first

	// Signed lets applications also authenticate a message by signing it, as GitHub and Gitea do. The URL then needs no
	// secret, but the record contains the verification key.
	Signed bool `json:"signed,omitempty"`

	// Reads makes the hook a read token: its secret can read the room, and cannot post. Such a hook has no topic.
	Reads bool `json:"reads,omitempty"`

	// ExpectSeconds is the longest expected gap between two messages from the hook. After a longer silence, the nodes
	// publish an alert in the hook's room. 0 disables the alert.
	ExpectSeconds int64 `json:"expect_seconds,omitempty"`
}

// HookSecret describes one secret of a hook. Only the hash of the secret is stored.
type HookSecret struct {
	SHA256 string     `json:"sha256"`
	MadeAt time.Time  `json:"made_at"`
	SeenBy string     `json:"seen_by"`         // nkey of the user who has seen the secret, or "direct"
	Until  *time.Time `json:"until,omitempty"` // end of its validity; nil for the newest secret

	Signing string `json:"signing,omitempty"` // verification key of a signed hook: see HookSigningKey
}

// Validate checks the hook's room, name, topic, template size and secret hashes.
func (h Hook) Validate() error {
	_, roomErr := bus.ParseRoomID(string(h.Room))
	_, nameErr := bus.ParseHookName(string(h.Name))
	_, topicErr := bus.ParseTopic(h.Topic)
	if h.Reads {
		// A read token can't post, so it must have no topic, and none of the other options for posting.
		topicErr = nil
		if h.Topic != "" || h.Template != "" || h.Signed {
			topicErr = bus.E(bus.Invalid, "a read token cannot have a topic, a template or a signature")
		}
	}
	if err := cmp.Or(roomErr, nameErr, topicErr); err != nil {
		return err
	}

	if len(h.Template) > bus.MaxHookTemplate {
		return bus.E(bus.Invalid, "the template of a hook may have at most %d bytes", bus.MaxHookTemplate)
	}
	for _, s := range h.Secrets {
		if len(s.SHA256) != hex.EncodedLen(sha256.Size) {
			return bus.E(bus.Invalid, "a secret of hook %s is not a SHA-256 hash", h.Name)
		}
	}
	return nil
}

// Role returns the hook's role in its room: Reader for a read token, and Writer otherwise.
func (h Hook) Role() bus.RoomRole {
	if h.Reads {
		return bus.Reader
	}
	return bus.Writer
}

// ValidSecrets returns the hook's secrets that are valid at now. It does not check whether the hook itself has expired;
// that expiry is in the hook's user record.
func (h Hook) ValidSecrets(now time.Time) []HookSecret {
	return slices.DeleteFunc(slices.Clone(h.Secrets),
		func(s HookSecret) bool { return s.Until != nil && !now.Before(*s.Until) })
}

// WithSecret returns a copy of the hook with s as its newest secret. The previous secret stays valid for HookOverlap. If
// expired is true, meaning that the hook has expired, all previous secrets are dropped.
func (h Hook) WithSecret(s HookSecret, expired bool) Hook {
	previous := h.ValidSecrets(s.MadeAt)
	if expired {
		previous = nil
	}

	overlapEnd := s.MadeAt.Add(HookOverlap)
	for i := range previous {
		if previous[i].Until == nil {
			previous[i].Until = &overlapEnd
		}
	}

	h.Secrets = append([]HookSecret{s}, previous[:min(len(previous), maxHookSecrets-1)]...)
	return h
}

// HookHandle returns the generated user name (handle) of the webhook whose key is k.
func HookHandle(k bus.UserKey) bus.Handle { return bus.Handle("hook-" + k.Hex()[:10]) }

// RandomPublicKey returns a public key whose private key nobody knows. It draws random bytes until they form a valid
// ed25519 public key.
func RandomPublicKey() bus.UserKey {
	for {
		var k bus.UserKey
		_, _ = rand.Read(k[:]) // never fails
		if bus.CheckUserKey(k) == nil {
			return k
		}
	}
}

// HookPrefix begins every secret of a hook.
const HookPrefix = "ubh_"

// NewHookSecret returns a new webhook secret with 160 random bits: "ubh_" followed by 32 characters from a-z and 2-7.
func NewHookSecret() string {
	return HookPrefix + secrets.New()
}

// HookSigningKey derives from a webhook's secret the key with which an application signs its messages to that hook. The
// secret cannot be recovered from the key.
func HookSigningKey(secret string) string {
	sum := sha256.Sum256([]byte("unibus/v1/hook-signature\x00" + secret))
	return "ubs_" + secrets.Encoding.EncodeToString(sum[:20])
}

// HashHookSecret returns the hash under which a webhook secret is stored and looked up.
func HashHookSecret(secret string) string {
	sum := sha256.Sum256([]byte("unibus/v1/hook\x00" + secret))
	return hex.EncodeToString(sum[:])
}

// OldSecretEnd returns when the last secret that a renewal of the webhook has replaced stops working. It returns nil if
// only the newest secret works.
func OldSecretEnd(h bus.HookInfo) (end *time.Time) {
	for i, secret := range h.Secrets {
		if i == 1 || (i > 1 && ExpiresLater(secret.Until, end)) {
			end = secret.Until
		}
	}
	return end
}
