package local

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/term"
)

func (g *growth) inHome(names ...string) string {
	return filepath.Join(append([]string{g.home}, names...)...)
}

func (g *growth) homePKI() pki.Dir { return pki.Dir(g.inHome("pki")) }

func (g *growth) homeCAFile() string { return g.homePKI().CACert(pki.ClientCA) }

// adminFiles maps the names beside the new inventory to the admin's files in the cluster's directory. Files that the profile has
// elsewhere stay there.
func (g *growth) adminFiles() (p client.Profile, files map[string]string, err error) {
	if p, err = client.OpenProfile(g.Getenv, g.Dir); err != nil {
		return p, nil, err
	}
	trust := p.Trust
	if trust == "" {
		trust = p.Identity + ".trust"
	}
	files = map[string]string{}
	if rel, err := filepath.Rel(g.Dir, p.Identity); err == nil && filepath.IsLocal(rel) {
		files["admin.nk"] = rel
		p.Identity = g.inHome("admin.nk")
	}
	if rel, err := filepath.Rel(g.Dir, trust); err == nil && filepath.IsLocal(rel) {
		files["admin.nk.trust"] = rel
		p.Trust = g.inHome("admin.nk.trust")
	}
	return p, files, nil
}

// checkHome returns an error if the directory of the new inventory has keys of another cluster.
func (g *growth) checkHome() error {
	// Root may read the directory of the service. Through an os.Root, a link there cannot lead to root's own files.
	dir, err := os.OpenRoot(g.Dir)
	if err != nil {
		return err
	}
	defer dir.Close() //nolint:errcheck // nothing was written
	_, admin, err := g.adminFiles()
	if err != nil {
		return err
	}
	for _, check := range []struct{ entry, copied, original string }{
		{"secrets", "secrets/issuer.nk", "secrets/issuer.nk"},
		{"pki", "pki/client-ca.crt", "pki/client-ca.crt"},
		{"admin.nk", "admin.nk", admin["admin.nk"]},
	} {
		if check.original == "" || !term.Exists(g.inHome(check.entry)) {
			continue
		}
		original, err := dir.ReadFile(check.original)
		if err != nil {
			return err
		}
		if copied, _ := os.ReadFile(g.inHome(check.copied)); !bytes.Equal(copied, original) {
			return bus.E(bus.Conflict, "cannot copy the cluster's keys: %s already exists and does not belong to the cluster in %s, "+
				"so it is left alone",
				g.inHome(check.entry), g.Dir).
				WithHint("put the inventory into an empty directory: the keys of the cluster are copied there")
		}
	}
	return nil
}

// copyKeys puts beside the new inventory what an operator of a deployed cluster keeps there. It replaces no file.
func (g *growth) copyKeys() error {
	dir, err := os.OpenRoot(g.Dir)
	if err != nil {
		return err
	}
	defer dir.Close() //nolint:errcheck // nothing was written
	for _, name := range []string{"secrets", "pki"} {
		if err := createDirOnce(g.inHome(name), func(to string) error { return copyFiles(dir, name, to) }); err != nil {
			return err
		}
	}
	_, files, err := g.adminFiles()
	if err != nil {
		return err
	}
	files[nodeconf.CommonFile] = nodeconf.CommonFile
	for name, from := range files {
		if term.Exists(g.inHome(name)) {
			continue
		}
		if err := copyFile(dir, from, g.inHome(name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

// copyFiles copies the files of a directory, but not its subdirectories: the nodes need certificates for their new addresses.
func copyFiles(root *os.Root, from, to string) error {
	entries, err := fs.ReadDir(root.FS(), from)
	if err != nil {
		return err
	}
	if err := os.Mkdir(to, 0o700); err != nil {
		return err
	}
	for _, e := range entries {
		if e.IsDir() {
			continue
		}
		if err := copyFile(root, filepath.Join(from, e.Name()), filepath.Join(to, e.Name())); err != nil {
			return err
		}
	}
	return nil
}

func copyFile(root *os.Root, from, to string) error {
	info, err := root.Stat(from)
	if err != nil {
		return err
	}
	data, err := root.ReadFile(from)
	if err != nil {
		return err
	}
	return term.WriteFile(to, data, info.Mode().Perm()&0o644, false)
}

// saveOperatorProfile saves a profile for the grown cluster that needs nothing of the local directory, as "admin" or else
// "admin-2" and so on. It selects that profile, unless one of another cluster or user is selected.
func (g *growth) saveOperatorProfile() (name string, err error) {
	earlier, _, err := g.adminFiles()
	if err != nil {
		return "", err
	}
	reach := nodes.Reach{}.ForInventory(g.target)
	p := client.Profile{
		APIURLs: reach.API, NATSURLs: reach.NATS, CA: g.homeCAFile(), OpsSeed: g.inHome("secrets", "ops.nk"),
		Identity: earlier.Identity, Trust: earlier.Trust,
	}
	for n := 1; ; n++ {
		p.Name = numberedName("admin", n)
		if p.Dir, err = client.ProfileDir(g.Getenv, p.Name); err != nil {
			return "", err
		}
		if there, err := client.OpenProfile(g.Getenv, p.Dir); err == nil && there.Identity == p.Identity && there.CA == p.CA {
			break // of an earlier run
		}
		if _, err := os.Lstat(p.Dir); err != nil {
			if err := p.Save(); err != nil {
				return "", err
			}
			break
		}
	}
	selected := client.SelectedProfile(g.Getenv)
	if selected == "" || term.IsSameFile(filepath.Join(filepath.Dir(p.Dir), selected), g.Dir) {
		return p.Name, client.SelectProfile(g.Getenv, p.Name)
	}
	return p.Name, nil
}
