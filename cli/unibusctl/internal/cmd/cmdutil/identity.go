package cmdutil

import (
	"fmt"

	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/ops/recovery"
)

// MakeIdentity generates a user key, writes its seed to path ("-" for stdout), and returns the public key. With force
// it replaces an existing file, after saving a backup of it.
func MakeIdentity(a *App, path string, force bool) (bus.UserKey, error) {
	pair, err := nkeys.CreatePairWithRand(nkeys.PrefixByteUser, nkeys.AlgEd25519, a.Rand)
	if err != nil {
		return bus.UserKey{}, fmt.Errorf("cannot generate a key: %w", err)
	}
	seed, err := pair.Seed()
	if err != nil {
		return bus.UserKey{}, fmt.Errorf("cannot generate a key: %w", err)
	}
	key, err := UserKeyOf(pair)
	if err != nil {
		return bus.UserKey{}, err
	}

	if force && path != "-" {
		backupPath, err := recovery.PreserveFile(path, a.Now())
		if err != nil {
			return bus.UserKey{}, err
		}
		if backupPath != "" {
			a.Infof("The previous key was saved in file %s. Delete that file when you are sure that nothing needs it.", backupPath)
		}
	}
	// The file has no line feed at the end, because nats.js and older versions of nats.py reject one.
	return key, a.WriteFile(path, seed, 0o600, force)
}

// ReadKey returns the public key of a seed file.
func ReadKey(file string) (bus.UserKey, error) {
	pair, err := userfile.ReadSeed(file)
	if err != nil {
		return bus.UserKey{}, err
	}
	return UserKeyOf(pair)
}

// UserKeyOf returns the public key of a user's nkey pair.
func UserKeyOf(pair nkeys.KeyPair) (bus.UserKey, error) {
	pub, err := pair.PublicKey()
	if err != nil {
		return bus.UserKey{}, fmt.Errorf("cannot derive the public key: %w", err)
	}
	return bus.ParseUserKey(pub)
}

// OwnKey returns the public key of --identity.
func OwnKey(a *App) (bus.UserKey, error) {
	if !a.HasIdentity() {
		return bus.UserKey{}, &clierr.UsageError{
			Problem: "this command needs your identity: set --identity FILE or UNIBUS_IDENTITY",
			Next:    "unibusctl identity new --out FILE",
		}
	}
	id, err := a.Signer()
	if err != nil {
		return bus.UserKey{}, err
	}
	return id.Key(), nil
}
