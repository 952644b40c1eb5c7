package grow

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/local"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
)

func (g *growth) targetPath(names ...string) string {
	return filepath.Join(append([]string{g.targetDir}, names...)...)
}

func (g *growth) targetPKI() pki.Dir { return pki.Dir(g.targetPath("pki")) }

func (g *growth) targetCAFile() string { return g.targetPKI().CACert(pki.ClientCA) }

// adminFiles is a step in moving a local cluster to separate hosts. It determines which of the admin's key files must
// be copied from the local cluster's directory (g.Dir) to that of the new inventory. Files outside g.Dir stay where
// they are.
//
// files maps each copy's name to the original's path within g.Dir, and p is the admin's profile with the new paths.
func (g *growth) adminFiles() (p client.Profile, files map[string]string, err error) {
	if p, err = client.OpenProfile(g.Getenv, g.Dir); err != nil {
		return p, nil, err
	}

	trustFile := p.Trust
	if trustFile == "" {
		trustFile = p.Identity + ".trust"
	}

	files = map[string]string{}
	if rel, err := filepath.Rel(g.Dir, p.Identity); err == nil && filepath.IsLocal(rel) {
		files["admin.nk"] = rel
		p.Identity = g.targetPath("admin.nk")
	}
	if rel, err := filepath.Rel(g.Dir, trustFile); err == nil && filepath.IsLocal(rel) {
		files["admin.nk.trust"] = rel
		p.Trust = g.targetPath("admin.nk.trust")
	}
	return p, files, nil
}

// checkTargetDir returns an error if the directory of the new inventory, to which the local cluster's keys will be
// copied, already holds the keys of another cluster.
func (g *growth) checkTargetDir() error {
	// This process may run as root while g.Dir belongs to a service user. os.Root keeps a symbolic link there from
	// leading to root's own files.
	dir, err := os.OpenRoot(g.Dir)
	if err != nil {
		return err
	}
	defer dir.Close() //nolint:errcheck // nothing was written

	_, adminFiles, err := g.adminFiles()
	if err != nil {
		return err
	}

	// For each entry that exists in the target directory, compare one file with the local cluster's original.
	for _, check := range []struct{ entry, copied, original string }{
		{"secrets", "secrets/issuer.nk", "secrets/issuer.nk"},
		{"pki", "pki/client-ca.crt", "pki/client-ca.crt"},
		{"admin.nk", "admin.nk", adminFiles["admin.nk"]},
	} {
		if check.original == "" || !localfile.Exists(g.targetPath(check.entry)) { // an admin key outside g.Dir isn't copied
			continue
		}
		original, err := dir.ReadFile(check.original)
		if err != nil {
			return err
		}
		if copied, _ := os.ReadFile(g.targetPath(check.copied)); !bytes.Equal(copied, original) {
			return bus.E(bus.Conflict, "cannot copy the cluster's keys: %s already exists and does not belong to the cluster in %s, "+
				"so it is left alone",
				g.targetPath(check.entry), g.Dir).
				WithHint("put the inventory into an empty directory: the keys of the cluster are copied there")
		}
	}
	return nil
}

// copyKeys is a step in moving a local cluster to separate hosts. It copies the cluster's secrets, CAs, admin key and
// nats.conf beside the target inventory, where the operator of a deployed cluster keeps them. It doesn't replace
// existing files.
func (g *growth) copyKeys() error {
	dir, err := os.OpenRoot(g.Dir)
	if err != nil {
		return err
	}
	defer dir.Close() //nolint:errcheck // nothing was written

	for _, name := range []string{"secrets", "pki"} {
		if err := local.CreateDirOnce(g.targetPath(name), func(to string) error { return copyFiles(dir, name, to) }); err != nil {
			return err
		}
	}

	_, files, err := g.adminFiles()
	if err != nil {
		return err
	}
	files[nodeconf.CommonFile] = nodeconf.CommonFile // nats.conf; files maps each copy's name to its original
	for name, from := range files {
		if localfile.Exists(g.targetPath(name)) {
			continue
		}
		if err := copyFile(dir, from, g.targetPath(name)); err != nil && !errors.Is(err, fs.ErrNotExist) { // the trust file and nats.conf are optional
			return err
		}
	}
	return nil
}

// copyFiles creates the directory dst, and copies into it the files of the directory src, which is within root. It
// skips subdirectories, which hold node certificates, because the nodes need new ones for their new addresses.
func copyFiles(root *os.Root, src, dst string) error {
	entries, err := fs.ReadDir(root.FS(), src)
	if err != nil {
		return err
	}
	if err := os.Mkdir(dst, 0o700); err != nil {
		return err
	}

	for _, e := range entries {
		if e.IsDir() {
			continue
		}
		if err := copyFile(root, filepath.Join(src, e.Name()), filepath.Join(dst, e.Name())); err != nil {
			return err
		}
	}
	return nil
}

// copyFile copies the file src, which is within root, to the new file dst. The copy keeps the original's permissions,
// limited to 0644.
func copyFile(root *os.Root, src, dst string) error {
	info, err := root.Stat(src)
	if err != nil {
		return err
	}
	data, err := root.ReadFile(src)
	if err != nil {
		return err
	}
	return localfile.Create(dst, data, info.Mode().Perm()&0o644)
}

// saveOperatorProfile saves a unibusctl profile for a cluster that has moved from a local directory to separate hosts,
// and returns the profile's name. It selects the new profile, unless the user has selected one for another cluster.
func (g *growth) saveOperatorProfile() (name string, err error) {
	adminProfile, _, err := g.adminFiles()
	if err != nil {
		return "", err
	}

	endpoints := nodes.Reach{}.ForInventory(g.target)
	p := client.Profile{
		APIURLs: endpoints.API, NATSURLs: endpoints.NATS, CA: g.targetCAFile(), OpsSeed: g.targetPath("secrets", "ops.nk"),
		Identity: adminProfile.Identity, Trust: adminProfile.Trust,
	}

	if err := g.saveUnderFreeName(&p); err != nil {
		return "", err
	}

	// The old local cluster's profile is a symbolic link to its directory, g.Dir. So IsSameFile tells whether that
	// profile is the selected one.
	selected := client.SelectedProfile(g.Getenv)
	if selected == "" || localfile.IsSameFile(filepath.Join(filepath.Dir(p.Dir), selected), g.Dir) {
		return p.Name, client.SelectProfile(g.Getenv, p.Name)
	}
	return p.Name, nil
}

// saveUnderFreeName saves p as "admin", or if that name is taken, as "admin-2" and so on, and sets its Name and Dir. It
// saves nothing if an earlier run has done so.
func (g *growth) saveUnderFreeName(p *client.Profile) (err error) {
	for n := 1; ; n++ {
		p.Name = local.NumberedName("admin", n)
		if p.Dir, err = client.ProfileDir(g.Getenv, p.Name); err != nil {
			return err
		}

		existing, err := client.OpenProfile(g.Getenv, p.Dir)
		if err == nil && existing.Identity == p.Identity && existing.CA == p.CA {
			return nil
		}
		if _, err := os.Lstat(p.Dir); err != nil { // the name is free
			return p.Save()
		}
	}
}
