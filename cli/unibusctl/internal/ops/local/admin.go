package local

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/natsd/stream"
)

const bootstrapTimeout = time.Minute

// bootstrap registers the first admin if the cluster has never had a user, unless noAdmin is set. It returns whether
// the cluster had no users, and its storage format level.
func (c *Cluster) bootstrap(ctx context.Context, noAdmin bool) (wasEmpty bool, level stream.Level, err error) {
	ctx, cancel := context.WithTimeout(ctx, bootstrapTimeout)
	defer cancel()

	attempt := func() error {
		live, err := c.Live(ctx, c.operatorEndpoints())
		if err != nil {
			return err
		}
		defer live.Close()

		level = live.View.Level()
		if live.View.State().LastUserSequence() != 0 {
			return nil // the cluster has had users before
		}
		wasEmpty = true
		if noAdmin {
			return nil
		}

		key, err := c.loadOrCreateAdminKey()
		if err != nil {
			return err
		}
		live.View.SetFirstStream(c.firstStream)
		_, err = live.Bootstrap(ctx, key, "admin")
		return err
	}

	// Retry while the cluster is unavailable, because a busy host may miss the short timeout of one attempt. The
	// outcome is in err.
	_ = poll(ctx, func() error {
		if err = attempt(); term.ExitCode(err) == term.ExitUnavailable {
			return err
		}
		return nil
	})
	if err != nil {
		return false, 0, fmt.Errorf("cannot register the first admin: %w", err)
	}
	return wasEmpty, level, nil
}

// loadOrCreateAdminKey returns the admin's public key, first generating and saving a seed if there is none. The seed is
// saved before the key is registered, because an admin whose seed is lost is useless.
func (c *Cluster) loadOrCreateAdminKey() (bus.UserKey, error) {
	if !localfile.Exists(c.adminSeedFile()) {
		pair, err := nkeys.CreatePairWithRand(nkeys.PrefixByteUser, nkeys.AlgEd25519, c.Rand)
		if err != nil {
			return bus.UserKey{}, fmt.Errorf("cannot generate a key: %w", err)
		}
		defer pair.Wipe()
		seed, _ := pair.Seed() // can't fail for a new key pair
		if err := localfile.Create(c.adminSeedFile(), seed, 0o600); err != nil {
			return bus.UserKey{}, err
		}
	}

	pair, err := bus.ReadSeed(c.adminSeedFile())
	if err != nil {
		return bus.UserKey{}, err
	}
	defer pair.Wipe()
	public, err := pair.PublicKey()
	if err != nil {
		return bus.UserKey{}, fmt.Errorf("%s: %w", c.adminSeedFile(), err)
	}
	return bus.ParseUserKey(public)
}

// saveProfile creates the admin's unibusctl profile in the cluster's directory. If the profile exists, only its
// addresses are updated, because the admin may have replaced their key.
func (c *Cluster) saveProfile() error {
	p, err := client.OpenProfile(c.Getenv, c.Dir)
	if bus.CodeOf(err) == bus.NotFound {
		p = client.Profile{Name: profileName, Dir: c.Dir, CA: c.caFile(), Identity: c.adminSeedFile(), OpsSeed: c.seedFile("ops")}
		err = nil
	}

	endpoints := nodes.Reach{}.ForInventory(c.inventory)
	isCurrent := slices.Equal(p.APIURLs, endpoints.API) && slices.Equal(p.NATSURLs, endpoints.NATS)
	if err != nil || p.FixedAddresses || isCurrent {
		return err
	}

	p.APIURLs = endpoints.API
	p.NATSURLs = endpoints.NATS
	p.Nodes = nil // forget the addresses that the nodes have announced
	return p.Save()
}

// linkProfile registers the cluster's directory as a unibusctl profile, and returns its name: "local" or, if that is
// taken, "local-2" and so on. It selects the profile unless another one is selected. The name is a symbolic link, so
// the profile disappears with the directory.
func (c *Cluster) linkProfile() (name string, err error) {
	for n := 1; ; n++ {
		name = numberedName(profileName, n)
		link, err := client.ProfileDir(c.Getenv, name)
		if err == nil {
			err = os.MkdirAll(filepath.Dir(link), 0o700)
		}
		if err != nil {
			return "", err
		}

		if _, err := os.Stat(link); errors.Is(err, fs.ErrNotExist) { // the name is free, or its cluster was removed
			_ = os.Remove(link) // remove a dangling link
			if err := os.Symlink(c.Dir, link); err != nil && !errors.Is(err, fs.ErrExist) {
				return "", err
			}
		} else if err != nil {
			return "", err
		}
		if localfile.IsSameFile(link, c.Dir) {
			break
		}
	}

	if client.SelectedProfile(c.Getenv) == "" {
		return name, client.SelectProfile(c.Getenv, name)
	}
	return name, nil
}

func numberedName(base string, n int) string {
	if n == 1 {
		return base
	}
	return fmt.Sprintf("%s-%d", base, n)
}

// operatorEndpoints returns the addresses and credentials with which the operator connects to the local nodes.
func (c *Cluster) operatorEndpoints() nodes.Reach {
	reach := nodes.Reach{CA: c.caFile(), OpsSeed: c.seedFile("ops")}
	for _, n := range c.localNodes() {
		reach.NATS = append(reach.NATS, loopbackURL("tls", n.Ports.NATS))
	}
	return reach
}
