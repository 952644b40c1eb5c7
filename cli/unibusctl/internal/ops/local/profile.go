package local

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
)

// SaveProfile creates the admin's unibusctl profile in the cluster's directory. If the profile exists, only its
// addresses are updated, because the admin may have replaced their key.
func (d *Directory) SaveProfile() error {
	p, err := client.OpenProfile(d.Getenv, d.Dir)
	if bus.CodeOf(err) == bus.NotFound {
		p = client.Profile{Name: profileName, Dir: d.Dir, CA: d.caFile(), Identity: d.AdminSeedFile(), OpsSeed: d.SeedFile("ops")}
		err = nil
	}

	endpoints := nodes.Reach{}.ForInventory(d.Inventory)
	isCurrent := slices.Equal(p.APIURLs, endpoints.API) && slices.Equal(p.NATSURLs, endpoints.NATS)
	if err != nil || p.FixedAddresses || isCurrent {
		return err
	}

	p.APIURLs = endpoints.API
	p.NATSURLs = endpoints.NATS
	p.Nodes = nil // forget the addresses that the nodes have announced
	return p.Save()
}

// LinkProfile registers the cluster's directory as a unibusctl profile, and returns its name: "local" or, if that is
// taken, "local-2" and so on. It selects the profile unless another one is selected. The name is a symbolic link, so
// the profile disappears with the directory.
func (d *Directory) LinkProfile() (name string, err error) {
	for n := 1; ; n++ {
		name = NumberedName(profileName, n)
		isOurs, err := d.claimProfileName(name)
		if err != nil {
			return "", err
		}
		if isOurs {
			break
		}
	}

	if client.SelectedProfile(d.Getenv) == "" {
		return name, client.SelectProfile(d.Getenv, name)
	}
	return name, nil
}

// claimProfileName links the named profile to the cluster's directory, unless another profile has that name. It reports
// whether the name now refers to this cluster.
func (d *Directory) claimProfileName(name string) (isOurs bool, err error) {
	link, err := client.ProfileDir(d.Getenv, name)
	if err != nil {
		return false, err
	}
	if err := os.MkdirAll(filepath.Dir(link), 0o700); err != nil {
		return false, err
	}

	switch _, err := os.Stat(link); {
	case errors.Is(err, fs.ErrNotExist): // the name is free, or its cluster was removed
		_ = os.Remove(link) // remove a dangling link
		if err := os.Symlink(d.Dir, link); err != nil && !errors.Is(err, fs.ErrExist) {
			return false, err
		}
	case err != nil:
		return false, err
	}
	return localfile.IsSameFile(link, d.Dir), nil
}

// NumberedName returns the nth name for a profile: base, base-2, base-3 and so on.
func NumberedName(base string, n int) string {
	if n == 1 {
		return base
	}
	return fmt.Sprintf("%s-%d", base, n)
}
