package startup

import (
	"context"
	"fmt"
	"time"

	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/tick"
)

const (
	bootstrapTimeout       = time.Minute
	bootstrapRetryInterval = 100 * time.Millisecond
)

// bootstrap registers the first admin if the cluster has never had a user, unless NoAdmin is set. It returns whether
// the cluster had no users, and its storage format level.
func (s *starter) bootstrap(ctx context.Context) (wasEmpty bool, level stream.Level, err error) {
	ctx, cancel := context.WithTimeout(ctx, bootstrapTimeout)
	defer cancel()

	// Retry while the cluster is unavailable, because a busy host may miss the short timeout of one attempt.
	for {
		var isEmpty bool
		isEmpty, level, err = s.tryBootstrap(ctx)
		wasEmpty = wasEmpty || isEmpty // an attempt that timed out may have registered the admin
		if err == nil {
			return wasEmpty, level, nil
		}
		if clierr.ExitCode(err) != clierr.ExitUnavailable || tick.Pause(ctx, bootstrapRetryInterval) != nil {
			return false, 0, fmt.Errorf("cannot register the first admin: %w", err)
		}
	}
}

// tryBootstrap makes one attempt of bootstrap. wasEmpty is valid even if the registration fails.
func (s *starter) tryBootstrap(ctx context.Context) (wasEmpty bool, level stream.Level, err error) {
	live, err := s.Live(ctx, s.OperatorEndpoints())
	if err != nil {
		return false, 0, err
	}
	defer live.Close()

	level = live.View.Level()
	wasEmpty = live.View.State().LastUserSequence() == 0
	if !wasEmpty || s.NoAdmin {
		return wasEmpty, level, nil
	}

	key, err := s.loadOrCreateAdminKey()
	if err != nil {
		return true, level, err
	}
	live.View.SetFirstStream(s.firstStream)
	_, err = live.Bootstrap(ctx, key, "admin")
	return true, level, err
}

// loadOrCreateAdminKey returns the admin's public key, first generating and saving a seed if there is none. The seed is
// saved before the key is registered, because an admin whose seed is lost is useless.
func (s *starter) loadOrCreateAdminKey() (bus.UserKey, error) {
	if !localfile.Exists(s.AdminSeedFile()) {
		pair, err := nkeys.CreatePairWithRand(nkeys.PrefixByteUser, nkeys.AlgEd25519, s.Rand)
		if err != nil {
			return bus.UserKey{}, fmt.Errorf("cannot generate a key: %w", err)
		}
		defer pair.Wipe()
		seed, _ := pair.Seed() // can't fail for a new key pair
		if err := localfile.Create(s.AdminSeedFile(), seed, 0o600); err != nil {
			return bus.UserKey{}, err
		}
	}

	pair, err := userfile.ReadSeed(s.AdminSeedFile())
	if err != nil {
		return bus.UserKey{}, err
	}
	defer pair.Wipe()
	public, err := pair.PublicKey()
	if err != nil {
		return bus.UserKey{}, fmt.Errorf("%s: %w", s.AdminSeedFile(), err)
	}
	return bus.ParseUserKey(public)
}
