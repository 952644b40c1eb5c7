package plan

import (
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/jedib0t/go-pretty/v6/table"

	"unibus.internal/cli/unibusctl/internal/data/migrate/oldconf"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/internal/wording"
)

const (
	// width is fixed, instead of following the terminal, because a plan is often saved for review.
	width = 79
	// maxListed is how many locations or users a finding shows without -v.
	maxListed = 12
)

// printer builds the text of a plan. The names in it come from the old installation's files, so they go through
// wording.OneLine.
type printer struct {
	strings.Builder
	con dialog.Console
}

// Print prints the plan as human-readable text.
func (p *Plan) Print(con dialog.Console) error {
	out := &printer{con: con}
	out.writeAccounts(p)
	out.writePrograms(p)

	if len(p.Shares) > 0 {
		out.writeHeading("Shares")
		for _, s := range p.Shares {
			out.writeWrapped("  ", s.String())
		}
	}
	if len(p.ServerSettings) > 0 {
		out.writeHeading("Server settings to raise")
		for _, s := range p.ServerSettings {
			out.writeWrapped("  ", fmt.Sprintf("%s: %s (%s)", s.Name, s.Value, s.Why))
		}
	}
	if len(p.Replaced) > 0 {
		out.writeHeading("Settings in whose place unibus has its own")
		out.writeWrapped("  ", strings.Join(p.Replaced, ", "))
	}

	// The most harmful findings come last, where they remain visible in a terminal.
	for _, kind := range slices.Backward(kinds) {
		out.writeFindings(p, kind)
	}

	out.WriteString("\n")
	out.WriteString(p.summary())
	return con.PrintText(strings.TrimPrefix(out.String(), "\n"))
}

func (p *Plan) findingsOf(kind Kind) []Finding {
	return slices.DeleteFunc(slices.Clone(p.Findings), func(f Finding) bool { return f.Kind != kind })
}

func (p *Plan) summary() string {
	return fmt.Sprintf("%s, %s, %s.\nCannot move: %d. More rights: %d. Fewer rights: %d. Unknown settings: %d.\n",
		wording.Pluralize(len(p.Accounts), "account"), wording.Pluralize(len(p.Programs), "program"), wording.Pluralize(len(p.Shares), "share"),
		len(p.findingsOf(CannotMove)), len(p.findingsOf(MoreRights)), len(p.findingsOf(FewerRights)), len(p.findingsOf(UnknownSetting)))
}

func (p *printer) writeHeading(title string) { p.WriteString("\n" + title + "\n") }

// writeWrapped writes prefix and then text, wrapped to the page width with a hanging indent. If text ends with a
// unibusctl command, the command is kept on one line.
func (p *printer) writeWrapped(prefix, text string) {
	prose, command, hasCommand := strings.Cut(wording.OneLine(text), ": unibusctl ")
	words := strings.Fields(prose)
	if hasCommand {
		words = append(strings.Fields(prose+":"), "unibusctl "+command)
	}

	line := prefix
	for i, word := range words {
		switch {
		case i == 0: // the first word follows the prefix directly
		case utf8.RuneCountInString(line+word) >= width:
			p.WriteString(line + "\n")
			line = strings.Repeat(" ", len(prefix))
		default:
			line += " "
		}
		line += word
	}
	p.WriteString(line + "\n")
}

// writeAccounts writes each account's new name and limits, followed by its old name and usage.
func (p *printer) writeAccounts(plan *Plan) {
	p.writeHeading("Accounts")
	for _, a := range plan.Accounts {
		p.writeWrapped("  ", inventory.Account{Name: a.Name, Limits: a.Limits}.Row())

		history := "was " + a.OldName
		if a.OldName == oldconf.GlobalAccount {
			history = "was the global account"
		}
		if usage := a.Usage; usage != nil {
			history += fmt.Sprintf(", with %s of %s and %s",
				wording.Pluralize(usage.Streams, "stream"), wording.FormatSize(usage.Bytes), wording.Pluralize(usage.Connections, "connection"))
		}
		p.writeWrapped("    ", history)
	}
}

// writePrograms writes each migrated application's permissions, and then a table of how each one logs in to unibus.
func (p *printer) writePrograms(plan *Plan) {
	if len(plan.Programs) == 0 {
		return
	}

	p.writeHeading("Rights")
	for _, program := range plan.Programs {
		rights := program.Rights.String()
		if program.ExpiresAt != nil {
			rights += ", until " + program.ExpiresAt.Format(time.RFC3339)
		}
		p.writeWrapped(fmt.Sprintf("  %s: ", program.Handle), rights)
	}

	p.writeHeading("Each program sets the addresses of the nodes, the CA, and:")
	settings := p.con.FormatTable(func(t table.Writer) {
		t.AppendHeader(table.Row{"program", "account", "was", "sets", "in"})
		for _, program := range plan.Programs {
			configuredIn := "its settings"
			if program.UsesProxy {
				configuredIn = "its own proxy"
			}
			t.AppendRow(table.Row{program.Handle, program.Account, wording.OneLine(program.describeOldLogin()), program.describeNewLogin(), configuredIn})
		}
	})
	p.WriteString(settings + "\n")

	if slices.ContainsFunc(plan.Programs, func(program *Program) bool { return program.UsesProxy }) {
		p.writeWrapped("", "A proxy runs beside its program, which then needs only the address 127.0.0.1:4222. Two on one machine need two ports.")
	}
}

// describeOldLogin says how the application logged in to the old cluster, and under which name if that changes.
func (p *Program) describeOldLogin() string {
	switch {
	case p.OldName != "" && p.OldName != string(p.Handle):
		return fmt.Sprintf("%s of %s", p.OldLogin, p.OldName)
	case p.OldLogin == oldconf.LoginNKey:
		return "nkey " + p.old.NKey[:shownKeyLength] + "..."
	}
	return string(p.OldLogin)
}

// describeNewLogin says which credential the application needs for unibus.
func (p *Program) describeNewLogin() string {
	switch {
	case p.NKey != "" && p.OldLogin == oldconf.LoginCreds:
		// unibus ignores the JWT in a creds file, so the application must also give its public key in the server URL.
		return "the same file, and its key in the URL"
	case p.NKey != "":
		return "the same nkey"
	case p.OldLogin == oldconf.LoginPassword:
		return "a login token as password"
	}
	return "a login token"
}

// writeFindings writes the plan's findings of one kind under a heading. It writes nothing if there are none.
func (p *printer) writeFindings(plan *Plan, kind Kind) {
	titles := map[Kind]string{
		CannotMove: "CANNOT MOVE", MoreRights: "MORE RIGHTS THAN BEFORE", FewerRights: "Fewer rights than before",
		Change: "PROGRAMS WILL NOTICE", UnknownSetting: "Unknown settings", Note: "Notes",
	}

	for i, f := range plan.findingsOf(kind) {
		if i == 0 {
			p.writeHeading(titles[kind])
		}
		p.writeWrapped("- ", f.What)
		p.writeList("  Where: ", f.At)
		p.writeList("  Who:   ", f.Who)
		if f.Instead != "" {
			p.writeWrapped("  Do:    ", f.Instead)
		}
		if f.Leaf != "" { // an alternative that uses a leaf node
			p.writeWrapped("  Or:    ", f.Leaf)
		}
	}
}

func (p *printer) writeList(label string, items []string) {
	switch {
	case len(items) > maxListed && !p.con.Invoked().Verbose:
		p.writeWrapped(label, fmt.Sprintf("%s, and %d more (-v)", strings.Join(items[:maxListed], ", "), len(items)-maxListed))
	case len(items) > 0:
		p.writeWrapped(label, strings.Join(items, ", "))
	}
}
