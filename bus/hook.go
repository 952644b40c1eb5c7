package bus

import (
	"cmp"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base32"
	"encoding/hex"
	"regexp"
	"slices"
	"strings"
	"time"
)

// HookName is the name of a hook in its room. It can be used again after the hook is
// revoked.
type HookName string

var hookNamePattern = regexp.MustCompile(`^[a-z0-9][a-z0-9_-]{0,31}$`)

// ParseHookName accepts only names without a special meaning in a path, a log line or
// a shell.
func ParseHookName(s string) (HookName, error) {
	if !hookNamePattern.MatchString(s) {
		return "", E(Invalid, "hook name %s is refused: it is 1 to 32 of a-z 0-9 _ - and starts with a letter or digit%s",
			quoteInput(s), suggestionSuffix(suggestName(strings.ToLower(s), 32, hookNamePattern.MatchString)))
	}
	return HookName(s), nil
}

// The limits of hooks.
const (
	HooksPerRoom = 10
	// HookOverlap is the time for which the previous secret stays valid after a
	// renewal.
	HookOverlap = time.Hour
	// MaxHookTemplate is the largest size of a hook's template, in bytes.
	MaxHookTemplate = 8 << 10
	// maxHookSecrets is the largest number of stored secrets of a hook.
	maxHookSecrets = 8
)

// Hook is the part of a user record that makes the user a webhook. A program that posts to the API with the hook's
// secret stores a message in the room, with the hook as its sender. The hook's key has no private half, so a hook can
// neither connect nor sign.
//
// If Reads is set, the hook is a read token: its secret can read the room, and cannot post.
type Hook struct {
	Room     RoomID       `json:"room"`
	Name     HookName     `json:"name"`
	Topic    string       `json:"topic"`              // default topic of its messages
	Template string       `json:"template,omitempty"` // text/template: see package hook
	Secrets  []HookSecret `json:"secrets"`            // newest first

	// Signed means that programs can also authenticate a message with a signature, as GitHub and Gitea do. Then the URL
	// needs no secret, but the record contains the verification key. From level 7 on.
	Signed bool `json:"signed,omitempty"`

	// Reads makes the hook a read token: its secret can read the room, and cannot post. Such a hook has no topic, so
	// builds that do not know this field reject the record instead of allowing writes. From level 7 on.
	Reads bool `json:"reads,omitempty"`

	// ExpectSeconds is the longest time that may pass between two messages of the hook; 0: any. After a longer silence the
	// nodes publish an alert in its room. From level 8 on.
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

var errReadTokenOptions error = E(Invalid, "a hook that reads sends nothing: it has no topic, no template and no signature")

// Validate checks every field that a decision depends on.
func (h Hook) Validate() error {
	_, room := ParseRoomID(string(h.Room))
	_, name := ParseHookName(string(h.Name))
	_, topic := ParseTopic(h.Topic)
	if h.Reads {
		topic = nil
		if h.Topic != "" || h.Template != "" || h.Signed {
			topic = errReadTokenOptions
		}
	}
	if err := cmp.Or(room, name, topic); err != nil {
		return err
	}
	if len(h.Template) > MaxHookTemplate {
		return E(Invalid, "the template of a hook has at most %d bytes", MaxHookTemplate)
	}
	for _, s := range h.Secrets {
		if len(s.SHA256) != hex.EncodedLen(sha256.Size) {
			return E(Invalid, "a secret of hook %s is no hash", h.Name)
		}
	}
	return nil
}

// Role returns what a hook may do in its room.
func (h Hook) Role() RoomRole {
	if h.Reads {
		return Reader
	}
	return Writer
}

// ValidSecrets returns the secrets that are valid at that time. It does not check whether the
// hook has expired: that date is in its user record.
func (h Hook) ValidSecrets(now time.Time) []HookSecret {
	return slices.DeleteFunc(slices.Clone(h.Secrets),
		func(s HookSecret) bool { return s.Until != nil && !now.Before(*s.Until) })
}

// WithSecret returns the hook with a new secret. The old secret stays valid for
// HookOverlap, or ends at once if the hook has expired.
func (h Hook) WithSecret(s HookSecret, expired bool) Hook {
	old := h.ValidSecrets(s.MadeAt)
	if expired {
		old = nil
	}
	until := s.MadeAt.Add(HookOverlap)
	for i := range old {
		if old[i].Until == nil {
			old[i].Until = &until
		}
	}
	h.Secrets = append([]HookSecret{s}, old[:min(len(old), maxHookSecrets-1)]...)
	return h
}

// HookHandle returns the handle of a hook's user.
func HookHandle(k UserKey) Handle { return Handle("hook-" + k.Hex()[:10]) }

// RandomPublicKey returns a public key without a known private key. It is a random point of the curve.
func RandomPublicKey() UserKey {
	for {
		var k UserKey
		_, _ = rand.Read(k[:]) // never fails
		if CheckUserKey(k) == nil {
			return k
		}
	}
}

// HookPrefix begins every secret of a hook.
const HookPrefix = "ubh_"

var hookSecretEncoding = base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)

// NewHookSecret returns 160 random bits as ubh_ and 32 characters of a-z 2-7.
func NewHookSecret() string {
	var raw [20]byte
	_, _ = rand.Read(raw[:]) // never fails
	return HookPrefix + hookSecretEncoding.EncodeToString(raw[:])
}

// HookSigningKey returns the key with which a program signs its messages, if the hook of a
// secret is signed. Nobody can find the secret from it.
func HookSigningKey(secret string) string {
	sum := sha256.Sum256([]byte("unibus/v1/hook-signature\x00" + secret))
	return "ubs_" + hookSecretEncoding.EncodeToString(sum[:20])
}

// HashHookSecret returns the hash that is stored for a secret, and that finds its
// hook.
func HashHookSecret(secret string) string {
	sum := sha256.Sum256([]byte("unibus/v1/hook\x00" + secret))
	return hex.EncodeToString(sum[:])
}
