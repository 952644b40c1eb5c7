package cmdutil

import (
	"cmp"
	"context"
	"strings"
	"time"

	"unibus.internal/bus/client"
	"unibus.internal/bus/seal"
	"unibus.internal/bus/sig"
	"unibus.internal/cli/unibusctl/internal/term"
)

// TrustSuffix is appended to the identity path to name the file with its pinned keys. That file is next to the seed,
// because it needs the same protection.
const TrustSuffix = ".trust"

// trustFile returns the path of the file with the identity's pinned keys: the value of --trust, or else a file next to the
// identity. A profile's trust file is used only together with that profile's identity. It is empty for a credential without
// --trust.
func trustFile(a *App) string {
	if a.UsesCredentialKey() {
		return a.Settings.Trust
	}

	// If the identity was overridden, don't use the profile's trust file.
	if from := a.SettingSource("trust"); from != a.SettingSource("identity") && strings.HasPrefix(from, "profile ") {
		return a.Settings.Identity + TrustSuffix
	}
	return cmp.Or(a.Settings.Trust, a.Settings.Identity+TrustSuffix)
}

// NewRoomKeys returns the manager of an identity's keys for encrypted rooms. It prints security warnings to stderr.
func NewRoomKeys(a *App, api *client.Client, id seal.Identity, trust string) (*client.Keys, error) {
	store := client.FileTrust(trust)
	if trust == "" {
		store = noTrustFile{}
	}
	return client.NewKeys(client.KeysConfig{
		API: api, Identity: id, Trust: store, Now: a.Now,
		OnAlert: newAlertPrinter(a),
	})
}

// MemberClient holds the API client, identity and room keys of the --identity user.
type MemberClient struct {
	API  *client.Client
	Id   *sig.Identity
	Keys *client.Keys // keys of encrypted rooms
}

// NewMemberClient loads the --identity user's key and room keys, and bundles them with api.
func NewMemberClient(a *App, api *client.Client) (m MemberClient, err error) {
	m.API = api
	if m.Id, err = a.Signer(); err == nil {
		m.Keys, err = NewRoomKeys(a, api, m.Id, trustFile(a))
	}
	return m, err
}

// WithMemberClient calls do with a client that acts as the --identity user. With --direct it instead returns a usage error
// that gives why as the reason.
func WithMemberClient(a *App, why string, do func(m MemberClient) error) error {
	if a.Settings.Direct {
		return &term.UsageError{Problem: why + ": run the command without --direct", Next: a.Command}
	}

	api, err := a.OpenAPI()
	if err != nil {
		return err
	}
	defer api.Close()

	m, err := NewMemberClient(a, api)
	if err != nil {
		return err
	}
	return do(m)
}

// WithKeys calls do with the --identity user's keys for encrypted rooms. It first publishes the user's public encryption key,
// so that others can admit the user to such rooms.
func WithKeys(ctx context.Context, a *App, do func(ctx context.Context, k *client.Keys, api *client.Client) error) error {
	return WithMemberClient(a, "room keys are only available to members, through the API", func(m MemberClient) error {
		ctx, cancel := a.WithTimeout(ctx, term.ChangeTimeout)
		defer cancel()
		if _, err := m.Keys.PublishEncryptionKey(ctx); err != nil {
			return err
		}
		InheritRooms(ctx, a, m)
		return do(ctx, m.Keys, m.API)
	})
}

func FormatVerifiedAt(at *time.Time) string {
	if at == nil {
		return "never"
	}
	return term.FormatTime(at)
}
