package cmdutil

import (
	"fmt"
	"regexp"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/wording"
)

// The view_*.go files format output for terminals. The stable formats for pipes and --json are defined next to each
// command.

var (
	// alreadyPattern matches the description of a request that changed nothing. It begins with a documented code, as in
	// "already_revoked bob" and "already_removed: bob is not in room ops".
	alreadyPattern = regexp.MustCompile(`^already_(\w+)(:?) ([^,;]*)(.*)`)

	// leadingVerbPattern matches the first word of those descriptions that may be capitalized. Others may start with a
	// username, which must keep its spelling.
	leadingVerbPattern = regexp.MustCompile(`^(added|archived|closed|created|deleted|ended|gave|granted|invited|left|` +
		`purged|registered|removed|requested|resumed|revoked|suspended|the|took|updated|withdrew) `)
)

// describeChange formats the description of a change (bus.Change.What) as the beginning of a sentence. It puts the code
// of a request that changed nothing into words.
func describeChange(what string) string {
	if match := alreadyPattern.FindStringSubmatch(what); match != nil {
		state := match[1]
		subject, rest := match[3], match[4]
		if isSentence := match[2] == ":" || state == "so"; isSentence {
			return "No change: " + subject + rest
		}
		return fmt.Sprintf("No change: %s is already %s%s", subject, state, rest)
	}

	_, rest, _ := strings.Cut(what, " ")
	isUsername := strings.HasPrefix(rest, "is ") // a user may be named like a verb
	if leadingVerbPattern.MatchString(what) && !isUsername {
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
// as one line with all its details.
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
	details := fmt.Sprintf("Revision %d, %s", c.Revision, describeAcknowledgements(c))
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

// LabelForOutput chooses the label of a row in a table. It returns terminalLabel at a terminal, and otherwise
// scriptLabel, because the labels of piped tables are stable. Don't use it for sentences.
func LabelForOutput(a *App, scriptLabel, terminalLabel string) string {
	if a.IsPretty() {
		return terminalLabel
	}
	return scriptLabel
}
