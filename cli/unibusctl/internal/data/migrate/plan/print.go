package plan

import (
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/jedib0t/go-pretty/v6/table"

	"unibus.internal/cli/unibusctl/internal/data/migrate/oldconf"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/term"
)

const (
	// width is the same everywhere, because a plan is often saved for a review.
	width = 79
	// maxListed shortens a list of places or users, unless all details are wanted.
	maxListed = 12
)

// printer builds the text of a plan. Each name in it is from foreign files, and goes through term.OneLine.
type printer struct {
	strings.Builder
	con *term.Console
}

// Print prints the plan for people. What cannot move comes last, where a terminal still shows it.
func (p *Plan) Print(con *term.Console) error {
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
		term.Pluralize(len(p.Accounts), "account"), term.Pluralize(len(p.Programs), "program"), term.Pluralize(len(p.Shares), "share"),
		len(p.findingsOf(CannotMove)), len(p.findingsOf(MoreRights)), len(p.findingsOf(FewerRights)), len(p.findingsOf(UnknownSetting)))
}

func (p *printer) writeHeading(title string) { p.WriteString("\n" + title + "\n") }

// writeWrapped writes text after prefix, and indents further lines as far. It does not break a command of unibusctl.
func (p *printer) writeWrapped(prefix, text string) {
	prose, command, hasCommand := strings.Cut(term.OneLine(text), ": unibusctl ")
	words := strings.Fields(prose)
	if hasCommand {
		words = append(strings.Fields(prose+":"), "unibusctl "+command)
	}
	line := prefix
	for i, word := range words {
		switch {
		case i == 0:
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

func (p *printer) writeAccounts(plan *Plan) {
	p.writeHeading("Accounts")
	for _, a := range plan.Accounts {
		p.writeWrapped("  ", inventory.Account{Name: a.Name, Limits: a.Limits}.Row())
		was := "was " + a.OldName
		if a.OldName == oldconf.GlobalAccount {
			was = "was the global account"
		}
		if u := a.Usage; u != nil {
			was += fmt.Sprintf(", with %s of %s and %s",
				term.Pluralize(u.Streams, "stream"), term.FormatSize(u.Bytes), term.Pluralize(u.Connections, "connection"))
		}
		p.writeWrapped("    ", was)
	}
}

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
	t := term.NewTable()
	t.AppendHeader(table.Row{"program", "account", "was", "sets", "in"})
	for _, program := range plan.Programs {
		place := "its settings"
		if program.UsesProxy {
			place = "its own proxy"
		}
		t.AppendRow(table.Row{program.Handle, program.Account, term.OneLine(program.describeOld()), program.describeLogin(), place})
	}
	p.WriteString(p.con.RenderTable(t) + "\n")
	if slices.ContainsFunc(plan.Programs, func(program *Program) bool { return program.UsesProxy }) {
		p.writeWrapped("", "A proxy runs beside its program, which then needs only the address 127.0.0.1:4222. Two on one machine need two ports.")
	}
}

func (p *Program) describeOld() string {
	switch {
	case p.OldName != "" && p.OldName != string(p.Handle):
		return fmt.Sprintf("%s of %s", p.OldLogin, p.OldName)
	case p.OldLogin == oldconf.LoginNKey:
		return "nkey " + p.old.NKey[:shownKeyLength] + "..."
	}
	return string(p.OldLogin)
}

func (p *Program) describeLogin() string {
	switch {
	case p.NKey != "" && p.OldLogin == oldconf.LoginCreds:
		return "the same file, and its key in the URL"
	case p.NKey != "":
		return "the same nkey"
	case p.OldLogin == oldconf.LoginPassword:
		return "a login token as password"
	}
	return "a login token"
}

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
		if f.Leaf != "" {
			p.writeWrapped("  Or:    ", f.Leaf)
		}
	}
}

func (p *printer) writeList(label string, items []string) {
	switch {
	case len(items) > maxListed && !p.con.Verbose:
		p.writeWrapped(label, fmt.Sprintf("%s, and %d more (-v)", strings.Join(items[:maxListed], ", "), len(items)-maxListed))
	case len(items) > 0:
		p.writeWrapped(label, strings.Join(items, ", "))
	}
}
