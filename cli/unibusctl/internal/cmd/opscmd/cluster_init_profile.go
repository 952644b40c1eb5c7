package opscmd

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/term"
)

// clusterProfile returns the operator's profile for a cluster directory, and writes nothing. That is the one with its ops seed,
// or else a new one that is named after the cluster.
func clusterProfile(a *cmdutil.App, files clusterFiles, inv *inventory.Inventory) (client.Profile, error) {
	opsSeed, err := filepath.Abs(filepath.Join(files.Secrets, "ops.nk"))
	if err != nil {
		return client.Profile{}, err
	}
	all, err := client.Profiles(a.Getenv)
	if err != nil {
		return client.Profile{}, err
	}
	var p client.Profile
	if i := slices.IndexFunc(all, func(p client.Profile) bool { return p.OpsSeed == opsSeed && p.Identity != "" }); i >= 0 {
		p = all[i]
	} else if p, err = unusedProfile(a, inv.Cluster); err != nil {
		return p, err
	}
	if reach := (nodes.Reach{}).ForInventory(inv); !slices.Equal(p.APIURLs, reach.API) || !slices.Equal(p.NATSURLs, reach.NATS) {
		p.APIURLs = reach.API
		p.NATSURLs = reach.NATS
		p.Nodes = nil
	}
	p.OpsSeed = opsSeed
	p.CA, err = filepath.Abs(pki.Dir(files.PKI).CACert(pki.ClientCA))
	return p, err
}

// unusedProfile returns an empty profile with this name, or with a number after it if the name is taken.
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

// isProfileTaken reports whether dir holds more than the hidden temporary file of a run that was killed while it saved a profile.
func isProfileTaken(dir string) bool {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return term.Exists(dir)
	}
	return slices.ContainsFunc(entries, func(e os.DirEntry) bool { return !strings.HasPrefix(e.Name(), ".") })
}

// useClusterProfile saves and selects the profile of a cluster directory, gives it a key if it has none, and makes the rest of
// this command use it, whatever the variables say. The key is not in the cluster directory, because each operator has their own.
func useClusterProfile(a *cmdutil.App, files clusterFiles, inv *inventory.Inventory) error {
	p, err := clusterProfile(a, files, inv)
	if err != nil {
		return err
	}
	if err := p.Save(); err != nil {
		return err
	}
	if _, err := loadOrCreateAdminKey(a, "", p.Identity); err != nil {
		return err
	}
	a.Settings = cmdutil.Settings{
		NATSURL: strings.Join(p.NATSURLs, ","), APIURL: strings.Join(p.APIURLs, ","),
		CA: p.CA, Identity: p.Identity, Trust: p.Trust, OpsSeed: p.OpsSeed, Profile: p,
	}
	return client.SelectProfile(a.Getenv, p.Name)
}
