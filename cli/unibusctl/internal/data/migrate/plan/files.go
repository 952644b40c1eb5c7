package plan

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
)

// The files of a plan. None has a secret.
const (
	AccessFile   = "access.yaml"
	AccountsFile = "accounts.env"
	ServerFile   = "nats.conf" // only if a setting must be raised
)

// accountsHeading is the start of the AccountsFile in every release. Write uses it to recognize that file.
const accountsHeading = "# Rows for nodes.env."

// File is a file of a plan.
type File struct {
	Name string
	Text []byte
}

// Files renders the plan's files: the accounts and shares for the inventory, the users and permissions for the access
// file, and any server settings that must be raised.
func (p *Plan) Files() ([]File, error) {
	rows := inventory.AccountRows{Shares: p.Shares}
	var names []bus.AppAccount
	for _, a := range p.Accounts {
		rows.Accounts = append(rows.Accounts, inventory.Account{Name: a.Name, Limits: a.Limits, Installation: p.ownerOf(a.Name)})
		names = append(names, a.Name)
	}

	var machines []accessfile.Machine
	for _, program := range p.Programs {
		machines = append(machines, accessfile.Machine{Handle: program.Handle, Account: program.Account, Rights: program.Rights, NKey: program.NKey, ExpiresAt: program.ExpiresAt})
	}
	accessFile := accessfile.FileOfMachines(names, machines)
	accessFile.Installations = p.installations
	accessText, err := accessFile.Bytes()
	if err != nil {
		return nil, err
	}

	files := []File{
		{AccountsFile, append([]byte(accountsHeading+" Add them with: unibusctl account import FILE\n"), rows.Bytes()...)},
		{AccessFile, append([]byte("# The programs and their rights, for: unibusctl apply FILE\n"), accessText...)},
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

// Write writes the plan's files into dir, and returns their paths. If a file from an earlier plan has different
// content, someone may have edited it, so nothing is written unless force is set. A file that didn't come from a plan
// is never overwritten.
func (p *Plan) Write(dir string, force bool) (paths []string, err error) {
	files, err := p.Files()
	if err != nil {
		return nil, err
	}

	// Check all the files before writing any.
	var differing []string
	for _, f := range files {
		path := filepath.Join(dir, f.Name)
		paths = append(paths, path)
		existing, _ := userfile.ReadText(path) // an unreadable file counts as different
		existing = bytes.ReplaceAll(existing, []byte("\r\n"), []byte("\n"))

		// A file from an earlier plan starts with the same first line. For the accounts file, only the start of that
		// line is the same in every release.
		isFromPlan := bytes.HasPrefix(existing, f.Text[:bytes.IndexByte(f.Text, '\n')]) || bytes.HasPrefix(existing, []byte(accountsHeading))
		switch {
		case !localfile.Exists(path) || bytes.Equal(existing, f.Text): // new or unchanged
		case !isFromPlan: // the old server's configuration is often called nats.conf too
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
		if err := localfile.Replace(paths[i], f.Text, 0o644); err != nil {
			return nil, bus.E(bus.Invalid, "%w", err)
		}
	}
	return paths, nil
}
