package cmdutil

import (
	"cmp"
	"context"
	"strings"
	"time"

	"unibus.internal/bus/client"
	"unibus.internal/bus/seal"
	"unibus.internal/bus/sig"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/internal/wording"
)

// TrustSuffix is appended to the identity path to name the file with its pinned keys. That file is next to the seed,
// because it needs the same protection.
const TrustSuffix = ".trust"

// trustFile returns the path of the file in which the user pins other users' public keys. That is the "trust" setting,
// or else a file next to the user's key file (the identity). If the key comes from a credential, there is no key file,
// so the path is empty unless the setting is given.
func trustFile(a *App) string {
	if a.UsesCredentialKey() {
		return a.Settings.Trust
	}

	// A profile's trust file belongs to that profile's identity. Don't use it if the identity was set elsewhere, such
	// as by a flag.
	if from := a.SettingSource("trust"); from != a.SettingSource("identity") && strings.HasPrefix(from, "profile ") {
		return a.Settings.Identity + TrustSuffix
	}
	return cmp.Or(a.Settings.Trust, a.Settings.Identity+TrustSuffix)
}

// NewRoomKeys returns the manager of an identity's keys for encrypted rooms. trustPath is the file in which other
// users' public keys are pinned; if it is empty, any attempt to pin one fails. The manager prints security warnings to
// stderr.
func NewRoomKeys(a *App, api *client.Client, id seal.Identity, trustPath string) (*client.Keys, error) {
	store := client.FileTrust(trustPath)
	if trustPath == "" {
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
	if m.Id, err = a.Signer(); err != nil {
		return m, err
	}
	m.Keys, err = NewRoomKeys(a, api, m.Id, trustFile(a))
	return m, err
}

// WithMemberClient calls do with an API client that acts as the --identity user. --direct uses the operator's key
// instead of a user's, so with that flag it returns a usage error. reason explains in that error why the command needs
// a user.
func WithMemberClient(a *App, reason string, do func(m MemberClient) error) error {
	if a.Settings.Direct {
		return &clierr.UsageError{Problem: reason + ": run the command without --direct", Next: a.Command}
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
		ctx, cancel := a.WithTimeout(ctx, dialog.ChangeTimeout)
		defer cancel()
		if _, err := m.Keys.PublishEncryptionKey(ctx); err != nil {
			return err
		}

		// If the user has rotated their key, give the new key access to the encrypted rooms of the previous ones.
		InheritRooms(ctx, a, m)
		return do(ctx, m.Keys, m.API)
	})
}

func FormatVerifiedAt(at *time.Time) string {
	if at == nil {
		return "never"
	}
	return wording.FormatTime(at)
}
