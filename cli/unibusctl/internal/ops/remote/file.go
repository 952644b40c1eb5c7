package remote

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"unibus.internal/cli/unibusctl/internal/localfile"
)

// File is a file that a node should have.
type File struct {
	Name       string // slash-separated path, relative to the node's etc directory or absolute
	Mode       fs.FileMode
	Data       []byte
	CreateOnly bool // the file belongs to the operator: it is created if missing, but never changed

	ReplaceOnly bool // written only if it exists, to empty the file of a feature that was turned off
}

func (f File) checksum() string {
	sum := sha256.Sum256(f.Data)
	return hex.EncodeToString(sum[:])
}

// Names lists the names of the changed files.
func Names(changes []Change) []string {
	out := []string{}
	for _, c := range changes {
		out = append(out, c.Name)
	}
	return out
}

// Install writes the files that are missing or differ into the local directory etcDir, each atomically, and returns
// those changes sorted by name. It never removes a file.
func Install(files []File, etcDir string) ([]Change, error) {
	return visitChanged(files, etcDir, func(f File, target string) error { return f.write(etcDir, target) })
}

// PlanInstall returns the changes that Install would make.
func PlanInstall(files []File, etcDir string) ([]Change, error) {
	return visitChanged(files, etcDir, func(File, string) error { return nil })
}

// visitChanged calls visit for each file that is missing or differs in etcDir, sorted by name, and returns those changes.
func visitChanged(files []File, etcDir string, visit func(f File, target string) error) ([]Change, error) {
	var changes []Change
	for _, f := range slices.SortedFunc(slices.Values(files), func(a, b File) int { return strings.Compare(a.Name, b.Name) }) {
		target := filepath.Join(etcDir, filepath.FromSlash(f.Name))
		action, err := f.compare(target)
		if err != nil {
			return nil, err
		}
		if action == "" {
			continue // already up to date
		}

		changes = append(changes, Change{File: f, Target: Target{Path: target, Mode: f.Mode}, Action: action})
		if err := visit(f, target); err != nil {
			return nil, err
		}
	}
	return changes, nil
}

// compare returns the action needed to make the local file at target match f: "create", "replace", or "owner" to
// correct its mode. It returns "" if nothing needs to be done.
func (f File) compare(target string) (action string, err error) {
	info, err := os.Stat(target)
	switch {
	case errors.Is(err, fs.ErrNotExist) && f.ReplaceOnly:
		return "", nil
	case errors.Is(err, fs.ErrNotExist):
		return "create", nil
	case err != nil:
		return "", fmt.Errorf("cannot compare with the rendered file: %w", err)
	case f.CreateOnly:
		return "", nil
	}
	// Correct the mode if f is private but everyone can access the existing file. Other modes, and all owners, are the
	// operator's choice.
	if f.Mode&0o077 == 0 && info.Mode().Perm()&0o007 != 0 {
		return "owner", nil
	}

	data, err := os.ReadFile(target)
	if err != nil {
		return "", fmt.Errorf("cannot compare with the rendered file: %w", err)
	}
	if !bytes.Equal(data, f.Data) {
		return "replace", nil
	}
	return "", nil
}

// write creates or replaces the local file at target with f's content. It creates any missing directories, making the
// credentials directory private.
func (f File) write(etcDir, target string) error {
	dirMode := fs.FileMode(0o755)
	if path.Dir(f.Name) == "creds" {
		dirMode = 0o700
	}

	if err := os.MkdirAll(etcDir, 0o755); err != nil {
		return fmt.Errorf("cannot write the configuration: %w", err)
	}
	if err := os.MkdirAll(filepath.Dir(target), dirMode); err != nil {
		return fmt.Errorf("cannot write the configuration: %w", err)
	}
	return localfile.Replace(target, f.Data, f.Mode)
}

// EtcDir and State are the directories for configuration and data on a node that is
// reached by ssh. The systemd units and the owners of files must match them; the
// fleet test checks that.
const (
	EtcDir = "/etc/unibus"
	State  = "/var/lib/unibus"
)

// Target is the path of a file on a node, with its mode and owner.
type Target struct {
	Path   string
	Mode   fs.FileMode
	Owner  string // USER:GROUP
	Secret bool   // its content is never shown
}

// etcOwners maps patterns of files under EtcDir to their mode and group; the first match wins. A file that matches no pattern
// is a secret that only root may read. tmpfiles.d has the same list, for operators who copy files by hand.
var etcOwners = []struct {
	pattern string
	mode    fs.FileMode
	group   string
	secret  bool
}{
	{"nats/conf.d/secrets.conf", 0o640, "unibus-nats", true},
	{"nats/*.conf", 0o640, "unibus-nats", false},
	{"nats/conf.d/*.conf", 0o640, "unibus-nats", false},
	{"backup.json", 0o640, "unibus-membership", false},
	{"tls/*.crt", 0o644, "root", false},
	{"tls/metrics-access.json", 0o644, "root", false},
	{"tls/server.key", 0o640, "unibus-nats", true},
	{"tls/route.key", 0o640, "unibus-nats", true},
	{"tls/api.key", 0o640, "unibus-membership", true},
	{"node.env", 0o644, "root", false},
	{"*.env", 0o640, "root", false},
}

// Target returns the path, mode and owner of f on a node that is reached by ssh. Files with an absolute name are
// binaries and systemd units, which belong to root and keep f's mode.
func (f File) Target() Target {
	if path.IsAbs(f.Name) {
		return Target{Path: f.Name, Mode: f.Mode, Owner: "root:root"}
	}

	// A file under EtcDir is a root-only secret, unless etcOwners says otherwise.
	t := Target{Path: path.Join(EtcDir, f.Name), Mode: 0o600, Owner: "root:root", Secret: true}
	for _, o := range etcOwners {
		if ok, _ := path.Match(o.pattern, f.Name); ok {
			t.Mode = o.mode
			t.Owner = "root:" + o.group
			t.Secret = o.secret
			break
		}
	}
	return t
}
