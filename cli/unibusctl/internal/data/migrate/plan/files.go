package plan

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/term"
)

// The files of a plan. None has a secret.
const (
	AccessFile   = "access.yaml"
	AccountsFile = "accounts.env"
	ServerFile   = "nats.conf" // only if a setting must be raised
)

// accountsHeading begins the AccountsFile of every release.
const accountsHeading = "# Rows for nodes.env."

// File is a file of a plan.
type File struct {
	Name string
	Text []byte
}

// Files returns the files that make a cluster match the plan.
func (p *Plan) Files() ([]File, error) {
	rows := inventory.AccountRows{Shares: p.Shares}
	var names []bus.AppAccount
	for _, a := range p.Accounts {
		rows.Accounts = append(rows.Accounts, inventory.Account{Name: a.Name, Limits: a.Limits})
		names = append(names, a.Name)
	}
	var machines []access.Machine
	for _, m := range p.Programs {
		machines = append(machines, access.Machine{Handle: m.Handle, Account: m.Account, Rights: m.Rights, NKey: m.NKey, ExpiresAt: m.ExpiresAt})
	}
	file := access.FileOfMachines(names, machines)
	file.Installations = p.installations
	users, err := file.Bytes()
	if err != nil {
		return nil, err
	}
	files := []File{
		{AccountsFile, append([]byte(accountsHeading+" Add them with: unibusctl account import FILE\n"), rows.Bytes()...)},
		{AccessFile, append([]byte("# The programs and their rights, for: unibusctl apply FILE\n"), users...)},
	}
	if len(p.ServerSettings) > 0 {
		text := []byte("# Lines for the nats.conf beside nodes.env.\n")
		for _, s := range p.ServerSettings {
			text = fmt.Appendf(text, "%s: %s  # %s\n", s.Name, s.Value, s.Why)
		}
		files = append(files, File{ServerFile, text})
	}
	return files, nil
}

// Write writes the files into dir, and returns their paths. Without force it writes none if one exists with another text: somebody
// may have edited it.
func (p *Plan) Write(dir string, force bool) (paths []string, err error) {
	files, err := p.Files()
	if err != nil {
		return nil, err
	}
	var differing []string
	for _, f := range files {
		path := filepath.Join(dir, f.Name)
		paths = append(paths, path)
		present, _ := bus.ReadText(path) // an unreadable file differs
		present = bytes.ReplaceAll(present, []byte("\r\n"), []byte("\n"))
		isOurs := bytes.HasPrefix(present, f.Text[:bytes.IndexByte(f.Text, '\n')]) || bytes.HasPrefix(present, []byte(accountsHeading))
		switch {
		case !term.Exists(path) || bytes.Equal(present, f.Text):
		case !isOurs: // the old server's configuration is often called nats.conf too
			return nil, bus.E(bus.Conflict, "nothing was written: %s exists, but was not created by unibusctl migrate plan", path).
				WithHint("choose a new directory for --out")
		default:
			differing = append(differing, path)
		}
	}
	if len(differing) > 0 && !force {
		return nil, bus.E(bus.Conflict, "nothing was written: the new migration plan would overwrite %s with different content",
			strings.Join(differing, " and ")).
			WithHint("to compare the plans, or to plan another installation, choose another --out. --force replaces the files, " +
				"including any edits you made")
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, bus.E(bus.Invalid, "%w", err)
	}
	for i, f := range files {
		if err := term.WriteFile(paths[i], f.Text, 0o644, true); err != nil {
			return nil, bus.E(bus.Invalid, "%w", err)
		}
	}
	return paths, nil
}
