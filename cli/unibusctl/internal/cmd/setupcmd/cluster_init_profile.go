package setupcmd

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/cmd/clustercmd"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
)

// clusterProfile returns the operator's profile for a cluster directory, with the addresses from inv. It reuses the
// profile that has this directory's ops seed, or else starts a new one that is named after the cluster. It saves
// nothing.
func clusterProfile(a *cmdutil.App, files cmdutil.ClusterFiles, inv *inventory.Inventory) (client.Profile, error) {
	opsSeed, err := filepath.Abs(filepath.Join(files.Secrets, "ops.nk"))
	if err != nil {
		return client.Profile{}, err
	}
	profiles, err := client.Profiles(a.Getenv)
	if err != nil {
		return client.Profile{}, err
	}

	var profile client.Profile
	if i := slices.IndexFunc(profiles, func(p client.Profile) bool { return p.OpsSeed == opsSeed && p.Identity != "" }); i >= 0 {
		profile = profiles[i]
	} else if profile, err = unusedProfile(a, inv.Cluster); err != nil {
		return profile, err
	}

	if reach := (nodes.Reach{}).ForInventory(inv); !slices.Equal(profile.APIURLs, reach.API) || !slices.Equal(profile.NATSURLs, reach.NATS) {
		profile.APIURLs = reach.API
		profile.NATSURLs = reach.NATS
		profile.Nodes = nil // forget the nodes that were learned from the old addresses
	}
	profile.OpsSeed = opsSeed
	profile.CA, err = filepath.Abs(pki.Dir(files.PKI).CACert(pki.ClientCA))
	return profile, err
}

// unusedProfile returns a new, unsaved profile with the given name. If that name is taken, a number is appended.
func unusedProfile(a *cmdutil.App, name string) (client.Profile, error) {
	first, err := client.ProfileDir(a.Getenv, name)
	if err != nil {
		return client.Profile{}, err
	}

	dir := first
	for number := 2; isProfileTaken(dir); number++ {
		dir = fmt.Sprintf("%s-%d", first, number)
	}
	return client.Profile{Name: filepath.Base(dir), Dir: dir, Identity: filepath.Join(dir, "identity.nk")}, nil
}

// isProfileTaken reports whether a profile directory is in use. Hidden files don't count, because a run that was killed
// while saving a profile leaves a hidden temporary file.
func isProfileTaken(dir string) bool {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return localfile.Exists(dir)
	}
	return slices.ContainsFunc(entries, func(e os.DirEntry) bool { return !strings.HasPrefix(e.Name(), ".") })
}

// useClusterProfile saves and selects the operator's profile for a cluster directory, and generates a personal key if
// the profile has none. The rest of the command then uses that profile, whatever flags and environment variables say.
func useClusterProfile(a *cmdutil.App, files cmdutil.ClusterFiles, inv *inventory.Inventory) error {
	profile, err := clusterProfile(a, files, inv)
	if err != nil {
		return err
	}
	if err := profile.Save(); err != nil {
		return err
	}

	// The personal key belongs in the profile rather than the cluster directory, because each operator has their own.
	if _, err := clustercmd.LoadOrCreateAdminKey(a, "" /* publicKey */, profile.Identity); err != nil {
		return err
	}

	a.Settings = cmdutil.Settings{
		NATSURL: strings.Join(profile.NATSURLs, ","), APIURL: strings.Join(profile.APIURLs, ","),
		CA: profile.CA, Identity: profile.Identity, Trust: profile.Trust, OpsSeed: profile.OpsSeed, Profile: profile,
	}
	return client.SelectProfile(a.Getenv, profile.Name)
}
