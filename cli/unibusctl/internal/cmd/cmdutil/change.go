package cmdutil

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/internal/wording"
)

// MakeChange applies one change, waits for its confirmation and prints the result. It then prints the replica status
// of the users bucket.
func (a *App) MakeChange(ctx context.Context, do func(ctx context.Context, b Backend) (bus.Change, error)) error {
	return a.ApplyChange(ctx, do, func(ctx context.Context, b Backend) { a.PrintNote(ReplicaStatusLine(ctx, b)) })
}

// PromptAndMakeChange prompts the user for confirmation, and then calls MakeChange.
func (a *App) PromptAndMakeChange(ctx context.Context, question string, do func(ctx context.Context, b Backend) (bus.Change, error)) error {
	if err := a.Confirm(question); err != nil {
		return err
	}
	return a.MakeChange(ctx, do)
}

// ApplyChange makes a change by calling do, prints the result and its side effects, and then calls afterChange. It
// returns an *UnconfirmedError if the change was committed but not all nodes have confirmed it.
//
// Unlike MakeChange, it prints no replica status, so it also suits changes that write no control-plane record.
func (a *App) ApplyChange(
	ctx context.Context, do func(ctx context.Context, b Backend) (bus.Change, error),
	afterChange func(context.Context, Backend),
) error {
	statusHint := bus.Command("%s shows it", bus.ShellLiteral(statusCommandFor(a)))
	return a.RunWithInterruptGrace(ctx, statusHint, func(ctx context.Context, b Backend) error {
		change, err := do(ctx, b)
		if err != nil {
			return err
		}

		// Print an empty list in JSON rather than null.
		if change.Expired == nil {
			change.Expired = []string{}
		}

		switch {
		case a.JSON:
			if err := a.Print(change, nil); err != nil {
				return err
			}
		case change.Verified:
			_ = PrintChange(a, change) // the change has succeeded even if this write fails
		}
		PrintExposedHooks(a, change)
		printAccessLossImpact(a, change)
		PrintConsequences(a, change)
		afterChange(ctx, b)

		return CheckConfirmed(change, unconfirmedHint(a.Command, statusHint))
	})
}

// unconfirmedHint returns what to do if not all nodes have confirmed the change that command has made.
func unconfirmedHint(command, statusHint string) string {
	switch strings.TrimPrefix(command, dialog.Program+" ") {
	case "bootstrap", "user add": // these commands can't be repeated
		return statusHint
	case "room create": // the owner is added last, and only the same command completes the room
		return bus.Command("repeat %s to complete it; if the room exists already, it is complete", bus.ShellLiteral(command))
	}
	return bus.Command("repeat %s to confirm it", bus.ShellLiteral(command))
}

// ReplicaStatusLine returns the status line about the users bucket's replicas that is printed after each write. It returns ""
// unless --direct is set, because the API does not report replicas.
func ReplicaStatusLine(ctx context.Context, b Backend) string {
	if d, ok := b.(*DirectBackend); ok {
		return d.replicaStatus(ctx)
	}
	return ""
}

// CheckConfirmed returns an *UnconfirmedError if a committed change has not been confirmed by all nodes. hint tells the
// user what to do in that case.
func CheckConfirmed(c bus.Change, hint string) error {
	switch {
	case c.Congestion != "": // a congested network link has probably delayed the confirmation
		where := ""
		if len(c.Unproven) > 0 {
			where = " on " + strings.Join(c.Unproven, ", ")
		}
		return &UnconfirmedError{bus.E(bus.Unavailable, "%s: %w%s: revision %d; %s", c.What, clierr.ErrNotConfirmed, where, c.Revision, c.Congestion).
			WithHint("to find the clients that congest the link, an admin runs unibusctl conn list --busiest; %s", bus.ShellLiteral(hint))}
	case len(c.Unproven) > 0:
		// These nodes haven't confirmed that they closed the affected connections.
		if node := c.Unproven[0]; node != bus.UnknownNodes { // UnknownNodes is a placeholder, not a node's name
			hint += bus.Command("; only if the node is switched off permanently, an operator runs: unibusctl cluster forget %s", node)
		}
		return &UnconfirmedError{bus.E(bus.Unavailable, "%s: %w on %s: revision %d, closed %d, servers %s",
			c.What, clierr.ErrNotConfirmed, strings.Join(c.Unproven, ", "), c.Revision, c.Closed, c.Servers).WithHint("%s", bus.ShellLiteral(hint))}
	case !c.Verified: // some services haven't confirmed the change
		return &UnconfirmedError{bus.E(bus.Unavailable, "%s: %w: revision %d, still waiting for %s",
			c.What, clierr.ErrNotConfirmed, c.Revision, strings.Join(c.Waiting, ", ")).WithHint("%s", bus.ShellLiteral(hint))}
	}
	return nil
}

// RunWithInterruptGrace opens the backend and calls do, which makes a change.
//
// After an interrupt, do may continue for interruptGracePeriod, because the operator wants to know whether the change was
// made. If do does not finish in that time, the returned error has the hint unknownOutcomeHint.
func (a *App) RunWithInterruptGrace(
	parent context.Context, unknownOutcomeHint string, do func(ctx context.Context, b Backend) error,
) error {
	b, err := a.OpenBackend(parent)
	if err != nil {
		return err
	}

	defer b.Close()

	// ctx is canceled only some time after parent, which the interrupt cancels.
	ctx, cancel := a.WithTimeout(context.WithoutCancel(parent), dialog.ChangeTimeout)
	defer cancel()
	stopWatchingInterrupt := context.AfterFunc(parent, func() { time.AfterFunc(interruptGracePeriod, cancel) })
	err = do(ctx, b)
	stopWatchingInterrupt()

	switch {
	case err == nil || parent.Err() == nil:
		return err
	case ctx.Err() != nil && !errors.As(err, new(*UnconfirmedError)): // the grace period ran out without a known outcome
		err = bus.E(bus.Unavailable, "interrupted: the change may or may not have been made").
			WithHint("%s", bus.ShellLiteral(unknownOutcomeHint))
	}

	// OutcomeError keeps this error from being reported as a plain interrupt.
	return &clierr.OutcomeError{Err: err}
}

// UnconfirmedError reports a change that is committed, but not confirmed on all nodes.
type UnconfirmedError struct{ Err error }

func (e *UnconfirmedError) Error() string { return e.Err.Error() }

func (e *UnconfirmedError) Unwrap() error { return e.Err }

// statusCommandFor returns the command that shows whether the current command's change was made, for use after an
// interrupt.
func statusCommandFor(a *App) string {
	words := append(strings.Fields(a.Command), "", "") // "unibusctl NOUN VERB", padded so that words[1] exists
	firstArg := ""
	if len(a.Args) > 0 {
		firstArg = a.Args[0]
	}

	switch noun := words[1]; {
	case firstArg != "" && slices.Contains([]string{"user", "room", "account"}, noun):
		return bus.Command("unibusctl %s show %s", noun, firstArg)
	case noun == "user", noun == "room", noun == "invite", noun == "conn", noun == "token", noun == "workload", noun == "issuer":
		return "unibusctl " + noun + " list"
	case firstArg != "" && noun == "hook":
		return bus.Command("unibusctl hook list %s", firstArg)
	case noun == "bootstrap":
		return "unibusctl user list"
	}
	return "unibusctl audit list"
}

// existsSuffix ends the summary of a result from ExistingRecord.
const existsSuffix = " exists"

// ExistingRecord returns the result of --if-not-exists for a record that exists already. name is a phrase such as "room ops".
func ExistingRecord(name string, revision uint64) bus.Change {
	return bus.Change{What: "already_so: " + name + existsSuffix, Revision: revision, Already: true, Verified: true}
}

// formatChangeLine formats a confirmed change as one line with all its details, such as "WHAT: revision 42, acknowledged
// by 6 of 6 services in 12 ms; closed 1, servers 3/3". c.Servers says on how many of the servers connections were
// checked and closed. It is empty if there was no need to.
func formatChangeLine(c bus.Change) string {
	// Connections were closed, but no service had to confirm anything. So the command changed no record, and there is
	// no revision to report.
	if c.Holders == 0 && c.Servers != "" {
		return fmt.Sprintf("%s: servers %s, in %d ms", c.What, c.Servers, c.ElapsedMS)
	}

	// The command only found that the record exists, as with --if-not-exists, so nobody was asked to confirm anything.
	if c.Already && strings.HasSuffix(c.What, existsSuffix) {
		return fmt.Sprintf("%s: revision %d", c.What, c.Revision)
	}

	line := fmt.Sprintf("%s: revision %d, %s", c.What, c.Revision, describeAcknowledgements(c))
	if c.Servers != "" {
		line += fmt.Sprintf("; closed %d, servers %s", c.Closed, c.Servers)
	}
	if c.GoneBy != nil {
		line += "; the servers will have erased its data by " + wording.FormatTime(c.GoneBy)
	}
	return line
}

// describeAcknowledgements says how many services have acknowledged a change, and names those that didn't respond.
func describeAcknowledgements(c bus.Change) string {
	text := fmt.Sprintf("acknowledged by %d of %d services in %d ms", c.Holders-len(c.Expired), c.Holders, c.ElapsedMS)
	if len(c.Expired) > 0 {
		text += "; waited for the lease of " + strings.Join(c.Expired, ", ") + " to expire"
	}
	return text
}
