package plan

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/data/migrate/oldconf"
	"unibus.internal/internal/wildcard"
)

const sharingGuide = "unibusctl help sharing"

// planShares makes a share of each import that works in the old cluster.
func (p *planner) planShares(a *Account) {
	accounts := p.accountNames()
	for _, i := range a.old.Imports {
		local := withWildcards(i.As)
		f := Finding{Kind: CannotMove, At: []string{i.At}, Subjects: []string{local}, Who: a.usersOfImport(i)}
		name := fmt.Sprintf("The import of %s from %s into %s", i.Subject, p.oldAccountName(i.From), a.OldName)
		exporter := p.old.Account(i.From)
		if exporter == nil {
			f.What = name + " cannot move: these files lack that account."
			f.Instead = "Add its JWT."
			p.addFinding(f)
			continue
		}
		export, isOffered := findExport(exporter, a.old, i)
		share, err := p.shareOf(a, i)
		if err == nil {
			err = share.ValidateAmong(p.Shares, accounts)
		}
		switch {
		case exporter.IsSystem:
			f.What = name + " cannot move: no account can reach the system account."
			f.Instead = "Operators have a key for it, and metrics: unibusctl help monitoring"
		case !isOffered:
			f.Kind = Note
			f.What = name + " is left out: no export allows it, so it does not work in the old cluster either."
		case slices.Contains(p.Shares, share):
			continue
		case err != nil:
			f.What = fmt.Sprintf("%s cannot move: %v.", name, err)
			f.Instead = adviseOnImport(i)
			if strings.HasPrefix(i.Subject, "$JS.") && p.sharesConsumer(share.From, share.To) {
				f.Instead = "Mirrors and sources do not need it. If a program does, share a consumer: " + sharingGuide
			}
		case export.HasManyResponses:
			p.Shares = append(p.Shares, share)
			f.What = name + " moves, but a caller gets only the first response to each request."
			f.Instead = "Move callers that need more into the service's account."
		default:
			p.Shares = append(p.Shares, share)
			continue
		}
		p.addFinding(f)
	}
}

// explainIndirectShares announces what the import of the accounts will ask about.
func (p *planner) explainIndirectShares() {
	for _, pair := range bus.IndirectShares(p.Shares) {
		p.addFinding(Finding{
			Kind: Note, What: fmt.Sprintf("As in the old cluster, %s.", pair),
			Instead: "If that is not meant, share narrower subjects: " + sharingGuide,
		})
	}
}

func (p *planner) oldAccountName(id string) string {
	if old := p.old.Account(id); old != nil {
		return old.Name
	}
	return id
}

func (a *Account) usersOfImport(i oldconf.Import) []string {
	local := withWildcards(i.As)
	users := a.handles(func(program *Program) bool { return mayUse(program.Rights, i.IsService, local) })
	if i.IsService {
		return users
	}
	return append(users, a.storing(local)...)
}

func adviseOnImport(i oldconf.Import) string {
	if strings.HasPrefix(i.Subject, "$") {
		return "For a stream or bucket of another account, share one of its consumers: " + sharingGuide
	}
	return "Add SHARE rows for narrower subjects, or move both programs into one account: " + sharingGuide
}

// findExport returns the export that lets importer have an import.
func findExport(exporter, importer *oldconf.Account, i oldconf.Import) (oldconf.Export, bool) {
	tokens := strings.Split(i.Subject, ".")
	for _, e := range exporter.Exports {
		isAllowed := !e.IsPrivate || slices.Contains(e.Importers, importer.ID)
		if e.AccountPosition > 0 { // the server then ignores the list
			isAllowed = e.AccountPosition <= len(tokens) && tokens[e.AccountPosition-1] == importer.ID
		}
		if isAllowed && e.IsService == i.IsService && wildcard.Covers(e.Subject, i.Subject) {
			return e, true
		}
	}
	return oldconf.Export{}, false
}

// referencePattern matches a token that stands for a wildcard of the original subject.
var referencePattern = regexp.MustCompile(`^(?:\$(\d+)|{{\s*[wW]ildcard\s*\(\s*(\d+)\s*\)\s*}})$`)

func (p *planner) shareOf(a *Account, i oldconf.Import) (bus.AppShare, error) {
	share := bus.AppShare{To: a.Name, Kind: bus.ShareSubjects, Subject: i.Subject}
	if exporter := p.account(i.From); exporter != nil {
		share.From = exporter.Name
	}
	if i.IsService {
		share.Kind = bus.ShareService
	}
	tokens := strings.Split(i.As, ".")
	wildcards := 0
	for n, token := range tokens {
		m := referencePattern.FindStringSubmatch(token)
		if m != nil || token == "*" {
			wildcards++
			tokens[n] = "*"
		}
		if m != nil && m[1]+m[2] != strconv.Itoa(wildcards) {
			return share, fmt.Errorf("a share cannot reorder wildcards, as %s does", i.As)
		}
	}
	if as := strings.Join(tokens, "."); as != i.Subject {
		share.As = as
	}
	return share, nil
}

var computedTokenPattern = regexp.MustCompile(`^\$\d+$|{{`)

// withWildcards returns a pattern for all subjects that the destination of a mapping or import can yield.
func withWildcards(destination string) string {
	tokens := strings.Split(destination, ".")
	for i, token := range tokens {
		lower := strings.ToLower(token)
		switch {
		case !computedTokenPattern.MatchString(token):
		case strings.Contains(lower, "split") || strings.Contains(lower, "slice"): // these yield several tokens
			return strings.Join(append(tokens[:i], ">"), ".")
		default:
			tokens[i] = "*"
		}
	}
	return strings.Join(tokens, ".")
}

func (p *planner) explainUnusedExports() {
	for _, a := range p.Accounts {
		for _, e := range a.old.Exports {
			isImported := func(other *oldconf.Account) bool {
				return slices.ContainsFunc(other.Imports, func(i oldconf.Import) bool {
					return i.From == a.old.ID && i.IsService == e.IsService && wildcard.Overlaps(e.Subject, i.Subject)
				})
			}
			if !slices.ContainsFunc(p.old.Accounts, isImported) {
				p.addFinding(Finding{
					Kind: Note, At: []string{e.At},
					What: fmt.Sprintf("No account imports %s from %s, so it gets no share.", e.Subject, a.OldName),
				})
			}
		}
	}
	for _, old := range p.old.Accounts {
		if old.IsSystem && len(old.Imports)+len(old.Mappings) > 0 {
			p.addFinding(Finding{Kind: CannotMove, At: []string{old.At}, What: "The imports and mappings of the system account do not move."})
		}
	}
}

// explainMappings names each mapping with those who can publish through it. nats-server checks their permissions after the mapping.
func (p *planner) explainMappings(a *Account) {
	for _, m := range a.old.Mappings {
		var who, streams []string
		for _, destination := range m.Destinations {
			pattern := withWildcards(destination)
			who = append(who, a.handles(func(program *Program) bool { return mayUse(program.Rights, true, pattern) })...)
			streams = append(streams, a.storing(pattern)...)
		}
		targets := strings.Join(m.Destinations, ", ")
		f := Finding{
			Kind: CannotMove, At: []string{m.At}, Who: append(who, streams...), Subjects: []string{m.Source},
			What: fmt.Sprintf("The mapping of %s to %s in %s: a message stays on %[1]s, and its publisher gets no error. "+
				"Permissions then apply to %[1]s.", m.Source, targets, a.OldName),
			Instead: fmt.Sprintf("Publish to %s. For a stream, its subject transform does the same: %s", targets, sharingGuide),
		}
		if m.IsWeighted || len(m.Destinations) > 1 {
			f.Instead = "Let the publishers choose the subject, or let a queue group share the messages."
		}
		p.addFinding(f)
	}
}
