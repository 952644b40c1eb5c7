package plan

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/wildcard"
	"unibus.internal/cli/unibusctl/internal/data/migrate/oldconf"
	"unibus.internal/internal/natsd/shareset"
)

const sharingGuide = "unibusctl help sharing"

// planShares converts the account's imports into shares, which are how unibus passes subjects and services between
// accounts. It adds a finding for each import that is left out or will behave differently.
func (p *planner) planShares(a *Account) {
	accounts := p.accountNames()
	for _, imp := range a.old.Imports {
		localSubject := destinationPattern(imp.As)
		finding := Finding{Kind: CannotMove, At: []string{imp.At}, Subjects: []string{localSubject}, Who: a.usersOfImport(imp)}
		label := fmt.Sprintf("The import of %s from %s into %s", imp.Subject, p.oldAccountName(imp.From), a.OldName)

		exporter := p.old.Account(imp.From)
		if exporter == nil {
			finding.What = label + " cannot move: these files lack that account."
			finding.Instead = "Add its JWT."
			p.addFinding(finding)
			continue
		}

		export, isExported := findExport(exporter, a.old, imp)
		share, err := p.shareForImport(a, imp)
		if err == nil {
			err = shareset.ValidateAmong(share, p.Shares, accounts)
		}

		switch {
		case exporter.IsSystem:
			finding.What = label + " cannot move: no account can reach the system account."
			finding.Instead = "Operators have a key for it, and metrics: unibusctl help monitoring"
		case !isExported:
			finding.Kind = Note
			finding.What = label + " is left out: no export allows it, so it does not work in the old cluster either."
		case slices.Contains(p.Shares, share):
			continue // a duplicate import
		case err != nil:
			finding.What = fmt.Sprintf("%s cannot move: %v.", label, err)
			finding.Instead = adviseOnImport(imp)
			if strings.HasPrefix(imp.Subject, "$JS.") && p.sharesConsumer(share.From, share.To) {
				finding.Instead = "Mirrors and sources do not need it. If a program does, share a consumer: " + sharingGuide
			}
		case export.HasManyResponses:
			p.Shares = append(p.Shares, share)
			finding.What = label + " moves, but a caller gets only the first response to each request."
			finding.Instead = "Move callers that need more into the service's account."
		default:
			p.Shares = append(p.Shares, share)
			continue
		}
		p.addFinding(finding)
	}
}

// reportIndirectShares adds a note for each pair of shares that passes messages on to a third account, because
// "unibusctl account import" will ask about those.
func (p *planner) reportIndirectShares() {
	for _, pair := range shareset.IndirectShares(p.Shares) {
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

// usersOfImport returns the applications that have permission to use an import, and the streams that store its
// messages.
func (a *Account) usersOfImport(i oldconf.Import) []string {
	local := destinationPattern(i.As) // the subjects as they appear in this account

	// Calling a service takes permission to publish. Any other import takes permission to subscribe.
	if i.IsService {
		return a.usernamesWhere(func(program *Program) bool { return mayPublish(program.Rights, local) })
	}
	users := a.usernamesWhere(func(program *Program) bool { return maySubscribe(program.Rights, local) })
	return append(users, a.streamsStoring(local)...)
}

func adviseOnImport(i oldconf.Import) string {
	if strings.HasPrefix(i.Subject, "$") {
		return "For a stream or bucket of another account, share one of its consumers: " + sharingGuide
	}
	return "Add SHARE rows for narrower subjects, or move both programs into one account: " + sharingGuide
}

// findExport returns the export of exporter that allows importer's import imp. It returns false if there is none.
func findExport(exporter, importer *oldconf.Account, imp oldconf.Import) (oldconf.Export, bool) {
	tokens := strings.Split(imp.Subject, ".")
	for _, export := range exporter.Exports {
		isAllowed := !export.IsPrivate || slices.Contains(export.Importers, importer.ID)

		// The export has an account_token_position. The server then requires the importer's ID at that position (from
		// 1) of the subject, and ignores the list of importers.
		if export.AccountPosition > 0 {
			isAllowed = export.AccountPosition <= len(tokens) && tokens[export.AccountPosition-1] == importer.ID
		}
		if isAllowed && export.IsService == imp.IsService && wildcard.Covers(export.Subject, imp.Subject) {
			return export, true
		}
	}
	return oldconf.Export{}, false
}

// wildcardRefPattern matches a token that refers to a wildcard in the original subject: $1 or {{wildcard(1)}}.
var wildcardRefPattern = regexp.MustCompile(`^(?:\$(\d+)|{{\s*[wW]ildcard\s*\(\s*(\d+)\s*\)\s*}})$`)

// shareForImport converts one of account a's imports into a share. It fails if the import's local subject reorders the
// wildcards of the original subject.
func (p *planner) shareForImport(a *Account, imp oldconf.Import) (bus.AppShare, error) {
	share := bus.AppShare{To: a.Name, Kind: bus.ShareSubjects, Subject: imp.Subject}
	if exporter := p.account(imp.From); exporter != nil {
		share.From = exporter.Name
	}
	if imp.IsService {
		share.Kind = bus.ShareService
	}

	// A share writes each wildcard in the local subject as a plain "*", so references such as $1 must be in order.
	tokens := strings.Split(imp.As, ".")
	wildcardCount := 0
	for n, token := range tokens {
		ref := wildcardRefPattern.FindStringSubmatch(token)
		if ref != nil || token == "*" {
			wildcardCount++
			tokens[n] = "*"
		}

		// The reference's number must be its position among the wildcards. The number is in ref[1] for "$1", or in
		// ref[2] for "{{wildcard(1)}}", and the other is empty.
		if ref != nil && ref[1]+ref[2] != strconv.Itoa(wildcardCount) {
			return share, fmt.Errorf("a share cannot reorder wildcards, as %s does", imp.As)
		}
	}

	if localSubject := strings.Join(tokens, "."); localSubject != imp.Subject {
		share.As = localSubject
	}
	return share, nil
}

var computedTokenPattern = regexp.MustCompile(`^\$\d+$|{{`)

// destinationPattern returns a pattern that matches every subject that the destination of a mapping or import can
// produce. It replaces computed tokens, such as $1 or {{partition(3,1)}}, with wildcards.
func destinationPattern(destination string) string {
	tokens := strings.Split(destination, ".")
	for i, token := range tokens {
		lower := strings.ToLower(token)
		switch {
		case !computedTokenPattern.MatchString(token): // a literal token
		case strings.Contains(lower, "split") || strings.Contains(lower, "slice"): // these yield several tokens
			return strings.Join(append(tokens[:i], ">"), ".")
		default:
			tokens[i] = "*"
		}
	}
	return strings.Join(tokens, ".")
}

// reportUnusedExports adds a note for each export that no account imports, and which therefore gets no share. It also
// reports the system account's imports and mappings, which aren't migrated.
func (p *planner) reportUnusedExports() {
	for _, a := range p.Accounts {
		for _, export := range a.old.Exports {
			isImported := func(other *oldconf.Account) bool {
				return slices.ContainsFunc(other.Imports, func(i oldconf.Import) bool {
					return i.From == a.old.ID && i.IsService == export.IsService && wildcard.Overlaps(export.Subject, i.Subject)
				})
			}
			if !slices.ContainsFunc(p.old.Accounts, isImported) {
				p.addFinding(Finding{
					Kind: Note, At: []string{export.At},
					What: fmt.Sprintf("No account imports %s from %s, so it gets no share.", export.Subject, a.OldName),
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

// reportMappings adds a finding for each of the account's subject mappings, which unibus doesn't support. The finding
// lists the applications and streams that the mapping affects.
func (p *planner) reportMappings(a *Account) {
	for _, mapping := range a.old.Mappings {
		// nats-server checks publish permissions after the mapping, so look at the destinations.
		var publishers, streams []string
		for _, destination := range mapping.Destinations {
			pattern := destinationPattern(destination)
			publishers = append(publishers, a.usernamesWhere(func(program *Program) bool { return mayPublish(program.Rights, pattern) })...)
			streams = append(streams, a.streamsStoring(pattern)...)
		}

		targets := strings.Join(mapping.Destinations, ", ")
		finding := Finding{
			Kind: CannotMove, At: []string{mapping.At}, Who: append(publishers, streams...), Subjects: []string{mapping.Source},
			What: fmt.Sprintf("The mapping of %s to %s in %s: a message stays on %[1]s, and its publisher gets no error. "+
				"Permissions then apply to %[1]s.", mapping.Source, targets, a.OldName),
			Instead: fmt.Sprintf("Publish to %s. For a stream, its subject transform does the same: %s", targets, sharingGuide),
		}
		if mapping.IsWeighted || len(mapping.Destinations) > 1 {
			finding.Instead = "Let the publishers choose the subject, or let a queue group share the messages."
		}
		p.addFinding(finding)
	}
}
