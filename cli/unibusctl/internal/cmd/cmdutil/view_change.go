package cmdutil

import (
	"fmt"
	"regexp"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/wording"
)

// The view_*.go files format output for terminals. The stable formats for pipes and --json are defined next to each
// command.

// changeRewrites lists the patterns that reword bus.Change.What for display in a terminal. The field itself cannot be
// reworded, because scripts parse it. The first matching pattern wins, and text after the match is kept.
//
// Nodes of any release send these texts, which are made in bus/change. The list is closed: give a new change one text that suits
// both people and scripts.
var changeRewrites = []struct {
	what     *regexp.Regexp
	sentence string
}{
	{regexp.MustCompile(`^first admin (\S+) is \S+`), "Registered $1 as the first admin"},
	{regexp.MustCompile(`^(?:already_)?registered \S+ as (\S+), (\w+)`), "Added user $1 as $2"},
	{regexp.MustCompile(`^active (\S+)$`), "Resumed $1"},
	{regexp.MustCompile(`^already_(active|suspended|revoked) ([^ ,;]+)($|[,;])`), "No change: $2 is already $1$3"},
	{regexp.MustCompile(`^rotated (\S+) from \S+ to \S+`), "Gave $1 the new key, and revoked the old one"},
	{regexp.MustCompile(`^already_rotated (\S+) from \S+ to \S+`), "No change: $1 already has the new key"},
	{regexp.MustCompile(`^changed (\S+): (\S+), (\w+), expires never`), "Updated user $2: $3, no expiry"},
	{regexp.MustCompile(`^changed (\S+): (\S+), (\w+), expires`), "Updated user $2: $3 until"},
	{regexp.MustCompile(`^changed room`), "Updated room"},
	{regexp.MustCompile(`^changed the provider of accounts`), "Updated single sign-on"},
	{regexp.MustCompile(`^already_so: room (\S+)$`), "No change: room $1 already has these settings"},
	{regexp.MustCompile(`^already_so (\S+): .*`), "No change: $1 already has these settings"},
	{regexp.MustCompile(`^room (\S+), owned by`), "Created room $1, owned by"},
	{regexp.MustCompile(`^already_archived room (\S+)`), "No change: room $1 is already archived"},
	{regexp.MustCompile(`^hidden message`), "Deleted message"},
	{regexp.MustCompile(`^already_hidden (message .*)`), "No change: $1 is already deleted"},
	{regexp.MustCompile(`^already_(reader|writer|owner) (\S+) in room`), "No change: $2 is already $1 in room"},
	{regexp.MustCompile(`^(\S+) is (reader|writer|owner)(.*?),? of room (\S+)`), "$1 is now $2 in room $4$3"},
	{regexp.MustCompile(`^(\S+) is invited to room (\S+) as (.*?),?, and in it once they accept`), "Invited $1 to room $2 as $3; they have to accept"},
	{regexp.MustCompile(`^already_invited (\S+)`), "No change: $1 is already invited"},
	{regexp.MustCompile(`^(\S+) is removed from`), "Removed $1 from"},
	{regexp.MustCompile(`^already_removed (\S+) from`), "No change: $1 is not in"},
	{regexp.MustCompile(`^asked to be (\w+) of room (\S+) for (\S+), once an owner agrees`), "Requested $3 as $1 in room $2; an owner has to approve"},
	{regexp.MustCompile(`^(\S+) waits no more for access to room`), "Closed the request of $1 for room"},
	{regexp.MustCompile(`^already_revoked (hook .*)`), "No change: $1 is already revoked"},
	{regexp.MustCompile(`^granted account`), "Granted account"},
	{regexp.MustCompile(`^already_granted account (\S+) to (\S+):`), "No change: $2 already has account $1:"},
	{regexp.MustCompile(`^left account`), "Left account"},
	{regexp.MustCompile(`^already_left account (\S+) of (\S+) .*`), "No change: no group gives $2 account $1"},
	{regexp.MustCompile(`^revoked account (\S+) of (\S+)`), "Ended the access of $2 to account $1"},
	{regexp.MustCompile(`^already_revoked account (\S+) of (\S+)`), "No change: $2 has no access to account $1"},
	{regexp.MustCompile(`^already_revoked (token .*)`), "No change: $1 is already revoked"},
	{regexp.MustCompile(`^already_revoked (workload login .*)`), "No change: $1 is already revoked"},
	{regexp.MustCompile(`^already_(?:created )?(workload login .*|issuer .*)`), "No change: $1 already has these settings"},
	{regexp.MustCompile(`^already_removed (issuer \S+)$`), "No change: $1 is already removed"},
	{regexp.MustCompile(`^created workload`), "Created workload"},
	{regexp.MustCompile(`^changed (workload login|issuer) `), "Updated $1 "},
	{regexp.MustCompile(`^added issuer`), "Added issuer"},
	{regexp.MustCompile(`^removed issuer`), "Removed issuer"},
	{regexp.MustCompile(`^closed 1 of`), "Closed 1 connection of"},
	{regexp.MustCompile(`^closed (\d+) of`), "Closed $1 connections of"},
	{regexp.MustCompile(`^already_withdrawn (invite .*)`), "No change: $1 is already withdrawn"},
	{regexp.MustCompile(`^withdrawn`), "Withdrew"},
	{regexp.MustCompile(`^already_\w+:?`), "No change:"},
}

// pastTenseVerbPattern matches the first word of those change descriptions that may be capitalized. Others may start
// with a username, which must keep its spelling.
var pastTenseVerbPattern = regexp.MustCompile(`^(suspended|revoked|archived|purged|withdrew|took|the) `)

// describeChange rewords the description of a change (bus.Change.What), whose form is fixed for scripts, as a sentence
// for a terminal. The first matching pattern in changeRewrites supplies the wording.
func describeChange(what string) string {
	for _, rewrite := range changeRewrites {
		if match := rewrite.what.FindStringSubmatchIndex(what); match != nil {
			return string(rewrite.what.ExpandString(nil, rewrite.sentence, what, match)) + what[match[1]:] // keep the text after the match
		}
	}

	// Otherwise just capitalize the text, but only if it starts with a known word. Any other may be a username.
	if pastTenseVerbPattern.MatchString(what) {
		return strings.ToUpper(what[:1]) + what[1:]
	}
	return what
}

// FormatWhat formats the description of a change (see bus.Change.What) for stdout: as a sentence at a terminal, and
// otherwise unchanged.
func FormatWhat(a *App, what string) string {
	if !a.IsPretty() {
		return what
	}
	return describeChange(what) + "."
}

// PrintChange prints the result of a change that the cluster has confirmed: as a sentence at a terminal, and otherwise
// in the stable format for scripts.
func PrintChange(a *App, c bus.Change) error {
	if !a.IsPretty() {
		return a.Printf("%s", formatChangeLine(c))
	}

	line := describeChange(c.What)
	if c.Closed > 0 && c.Holders > 0 { // Holders counts the services that had a lease at the time
		line += ", and closed " + wording.Pluralize(c.Closed, "connection")
	}

	// Add a note on how many nodes have confirmed the change, unless the change had been made already. If all have,
	// leave the note out where it would make the line wrap.
	note, allConfirmed := confirmationNote(c)
	showsNote := !allConfirmed || a.Verbose || a.FitsOnLine(line+note+".")
	if showsNote && !c.Already {
		line += note
	}
	if err := a.PrintWrapped("%s.", line); err != nil || !a.Verbose {
		return err
	}

	// With --verbose, add a line such as "Revision 42, acknowledged by 6 of 6 services in 12 ms".
	details := fmt.Sprintf("Revision %d, acknowledged by %d of %d services in %d ms", c.Revision,
		c.Holders-len(c.Expired), c.Holders, c.ElapsedMS)
	if len(c.Expired) > 0 {
		details += "; waited for the lease of " + strings.Join(c.Expired, ", ") + " to expire"
	}
	if c.Servers != "" {
		details += "; connections checked on " + c.Servers + " servers"
	}
	if c.GoneBy != nil {
		details += "; erased from disk by " + wording.FormatTime(c.GoneBy)
	}
	return a.PrintWrapped("%s.", details)
}

// confirmationNote returns a note such as " (confirmed on 2 of 3 nodes)" for a change of access, and reports whether
// all nodes have confirmed it. The others deny access until they have applied the change.
//
// Some changes need no confirmation. With none to count, it returns "" and true, so that the caller doesn't warn.
func confirmationNote(c bus.Change) (note string, isFullyConfirmed bool) {
	// Each node runs one auth service, so count those. c.Callouts is "N/M": N of the M running auth services have
	// confirmed.
	var confirmed, nodeCount int
	if _, err := fmt.Sscanf(c.Callouts, "%d/%d", &confirmed, &nodeCount); err != nil || confirmed == 0 {
		return "", true
	}
	// M can be too high. After a crash and a quick restart, a node's auth service counts twice for a while, which gives
	// "3/4". c.Servers says how many of the NATS servers answered, as in "3/3". If all did, and as many auth services
	// have confirmed, use that count instead.
	var serversChecked, serverCount int
	if _, err := fmt.Sscanf(c.Servers, "%d/%d", &serversChecked, &serverCount); err == nil && serversChecked == serverCount && confirmed == serverCount {
		nodeCount = serverCount
	}

	// M can also be too low, because a node that is down isn't counted. A cluster has at least stream.Replicas nodes.
	nodeCount = max(nodeCount, stream.Replicas)
	if confirmed < nodeCount {
		return fmt.Sprintf(" (confirmed on %d of %d nodes)", confirmed, nodeCount), false
	}
	return fmt.Sprintf(" (confirmed on all %d nodes)", nodeCount), true
}

// DescribeNewRoom says which kind of room was created.
func DescribeNewRoom(r bus.NewRoom) string {
	s := "Created " + RoomKind(r.Durable, r.Encrypted, &r.Retention) + " room " + string(r.Room)
	if r.Owner != "" {
		s += " for " + r.Owner
	}
	if !r.Durable {
		s += ": it stores no messages"
	}
	return s
}

// LabelForOutput chooses between two names for the same thing. It returns terminalLabel, the current term, at a
// terminal, and otherwise scriptLabel, the older term that scripts rely on.
func LabelForOutput(a *App, scriptLabel, terminalLabel string) string {
	if a.IsPretty() {
		return terminalLabel
	}
	return scriptLabel
}

func PermanentlyLabel(a *App) string { return LabelForOutput(a, "for good", "permanently") }
