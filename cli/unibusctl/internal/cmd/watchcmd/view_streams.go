package watchcmd

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/natsd/appstream"
	"unibus.internal/internal/wording"
)

// staleStatsAge is the age from which a command says how old its statistics are.
const staleStatsAge = 30 * time.Second

func streamFullName(s bus.AppStreamInfo) string { return string(s.Account) + "/" + s.Name }

func conditionWords(c bus.AppCondition) string { return strings.ReplaceAll(string(c), "_", " ") }

// streamStatus summarizes the faults of a stream and of its consumers, such as "full, 2 stalled". It returns "ok" if
// there are none.
func streamStatus(s bus.AppStreamInfo) string {
	var faults []string
	for _, fault := range s.Faults {
		faults = append(faults, conditionWords(fault))
	}

	for _, consumers := range []struct {
		count     int
		condition bus.AppCondition
	}{
		{s.LosingConsumers, bus.AppLosing},
		{s.StalledConsumers, bus.AppStalled},
		{s.BehindConsumers, bus.AppBehind},
		{s.RepeatingConsumers, bus.AppRepeating},
	} {
		if consumers.count > 0 {
			faults = append(faults, fmt.Sprintf("%d %s", consumers.count, consumers.condition))
		}
	}
	return cmp.Or(strings.Join(faults, ", "), string(bus.AppOK))
}

func streamSize(s bus.AppStreamInfo) string { return wording.FormatSize(int64(s.Bytes)) }

// printAppStreams prints a table of the streams in application accounts. The list has the worst problems first, so if
// the first stream has a problem, it suggests inspecting that stream.
func printAppStreams(a *cmdutil.App, list bus.AppStreamList) error {
	defer noteCoverage(a, list.AppCoverage)
	if len(list.Streams) == 0 && !a.JSON {
		a.Infof("No application account that you may see has a stream. To list the accounts: unibusctl account list")
		a.Infof("A new stream appears here after about ten seconds.")
		a.Infof("Durable rooms store messages too, but aren't listed here. To see them: unibusctl room list")
		return nil
	}

	header := table.Row{"stream", "status", term.MinorColumn("messages"), term.MinorColumn("size"), "full", term.MinorColumn("reserved"), "replicas"}
	if !a.IsBrief() {
		header = append(header, "consumers", "leader")
	}
	err := term.PrintRows(&a.Console, list, list.Streams, header, func(s bus.AppStreamInfo) table.Row {
		full, reserved := "-", "-"
		if s.MaxBytes > 0 || s.MaxMessages > 0 {
			full = fmt.Sprintf("%d%%", s.PercentFull)
		}
		if s.Reserved > 0 {
			reserved = wording.FormatSize(s.Reserved)
		}

		replicas := fmt.Sprintf("%d/%d", s.CurrentReplicas, s.Replicas)
		row := table.Row{wording.OneLine(streamFullName(s)), streamStatus(s), s.Messages, streamSize(s), full, reserved, replicas, s.Consumers, cmp.Or(s.Leader, "-")}
		return row[:len(header)] // the short table omits the last two columns
	})

	noteOmitted(a, len(list.Streams), list.Total)
	if !a.JSON && streamStatus(list.Streams[0]) != string(bus.AppOK) {
		a.Infof("Next: %s", bus.Command("unibusctl stream show %s", streamFullName(list.Streams[0])))
	}
	return err
}

// printAppConsumers prints a table of the consumers in application accounts. The list has the worst problems first, so
// if the first consumer has a problem, it suggests inspecting that consumer's stream.
func printAppConsumers(a *cmdutil.App, list bus.AppConsumerList) error {
	defer noteCoverage(a, list.AppCoverage)
	if len(list.Consumers) == 0 && !a.JSON {
		a.Infof("No matching consumer was found in an application account that you may see. The list is cached, so a new consumer " +
			"may not appear yet. To list a room's consumers: unibusctl consumer list ROOM")
		return nil
	}

	err := term.PrintRows(&a.Console, list, list.Consumers, append(table.Row{"stream"}, consumerHeader()...), func(c bus.AppConsumerInfo) table.Row {
		return append(table.Row{wording.OneLine(string(c.Account) + "/" + c.Stream)}, consumerRow(a, c)...)
	})

	noteOmitted(a, len(list.Consumers), list.Total)
	if !a.JSON && list.Consumers[0].Condition.NeedsAttention() {
		worst := list.Consumers[0]
		a.Infof("Next: %s", bus.Command("unibusctl stream show %s", string(worst.Account)+"/"+worst.Stream))
	} else if a.IsBrief() {
		a.Infof("This list is cached, and a stuck consumer can show as ok for a minute or two. To check one now: " +
			"unibusctl consumer show ACCOUNT/STREAM CONSUMER")
	}
	return err
}

func consumerHeader() table.Row {
	return table.Row{"consumer", "status", "pending", "unacked", "redelivered", "delivered"}
}

// consumerRow returns a consumer's table row. Its last column says when the consumer last delivered a message: "never",
// or "-" if it has delivered some but the time is unknown.
func consumerRow(a *cmdutil.App, c bus.AppConsumerInfo) table.Row {
	delivered := "-"
	switch {
	case !c.LastDeliveryAt.IsZero():
		delivered = cmdutil.AgeOf(a, c.LastDeliveryAt) + " ago"
	case c.Deliveries == 0:
		delivered = "never"
	}
	return table.Row{wording.OneLine(c.Name), c.Condition, c.Pending, c.Unacked, c.Redelivered, delivered}
}

// printAppStream prints the output of `stream show`: a stream's details, its consumers, and advice for the user me.
func printAppStream(a *cmdutil.App, detail streamDetail, me bus.UserDetail) error {
	defer noteCoverage(a, detail.AppCoverage)
	if a.JSON {
		return a.Print(detail, nil)
	}

	// The rows of a piped table are stable, so there the extra fields go to stderr.
	fields, extra := streamFields(a, detail.Stream), streamExtraFields(a, detail.Stream)
	if a.IsPretty() {
		fields, extra = append(fields, extra...), nil
	}
	err := a.PrintFields(fields)
	for _, field := range extra {
		a.Infof("%s: %s", field[0], field[1])
	}

	if len(detail.Consumers) > 0 {
		row := func(c bus.AppConsumerInfo) table.Row { return consumerRow(a, c) }
		err = errors.Join(err, a.PrintText("\n"), cmdutil.ShowList(a, detail.Consumers, consumerHeader(), row))
	}
	noteOmitted(a, len(detail.Consumers), detail.Total)

	for _, advice := range streamAdvice(detail, me) {
		a.Infof("%s", advice)
	}
	return err
}

// streamFields returns the labels and values that `stream show` prints for every stream.
func streamFields(a *cmdutil.App, s bus.AppStreamInfo) [][2]string {
	messages, size := fmt.Sprint(s.Messages), streamSize(s)
	if s.MaxMessages > 0 {
		messages += fmt.Sprintf(" of %d", s.MaxMessages)
	}
	if s.Messages > 0 {
		messages += fmt.Sprintf(" on %s, the newest %s ago", wording.Pluralize(s.Subjects, "subject"), cmdutil.AgeOf(a, s.LastAt))
	}
	if s.MaxBytes > 0 {
		size += fmt.Sprintf(" of %s; reserves %s of the account", wording.FormatSize(s.MaxBytes), wording.FormatSize(s.Reserved))
	}

	retention := s.Retention
	if s.MaxAgeSeconds > 0 {
		retention += ", for " + wording.FormatDuration(time.Duration(s.MaxAgeSeconds)*time.Second)
	}
	switch {
	case s.MaxBytes == 0 && s.MaxMessages == 0: // it can't become full
	case s.Discard == "new":
		retention += "; when full it refuses new messages"
	default:
		retention += "; when full it discards old messages"
	}

	storage := "on disk"
	if s.Memory {
		storage = "in memory"
	}
	replicas := fmt.Sprintf("%d of %d current (%s), %s; leader %s", s.CurrentReplicas, s.Replicas, strings.Join(s.Nodes, ", "), storage,
		cmp.Or(s.Leader, "none"))
	return [][2]string{
		{"Stream", streamFullName(s)},
		{"Status", streamStatus(s)},
		{"Messages", messages},
		{"Size", size},
		{"Retention", retention},
		{"Replicas", replicas},
	}
}

// scaleUpAdvice explains how to give an overloaded single-replica stream three replicas, using the nats CLI with the
// context natsContext.
func scaleUpAdvice(natsContext, streamName, retention string) []string {
	const reason = "One replica syncs each message alone, and three sync many at once. " // the reason why three replicas are faster: they batch their disk syncs
	editCommand := func(flags string) string {
		return bus.Command("nats --context %s stream edit %s -- %s", natsContext, bus.ShellLiteral(flags), streamName)
	}

	// BeforeScaleUp and AfterScaleUp are standard sentences of advice.
	if retention != "interest" {
		return []string{reason + "To scale up, " + appstream.BeforeScaleUp + ".", "Then: " + editCommand("--replicas=3"), appstream.ReplicaEffects + "."}
	}
	return []string{
		reason + "To scale up without losing messages, switch to limits retention first: " + editCommand("--retention=limits --replicas=3"),
		"Then: " + editCommand("--retention=interest"),
		appstream.AfterScaleUp + ".",
		appstream.ReplicaEffects + ".",
	}
}

// streamAdvice says what to do about the stream's faults and its worst consumer, and how to read its messages.
func streamAdvice(detail streamDetail, me bus.UserDetail) (lines []string) {
	s := detail.Stream
	for _, fault := range s.Faults {
		if advice := streamFaultAdvice(fault, s); advice != "" && !slices.Contains(lines, advice) {
			lines = append(lines, advice)
		}
	}

	// The consumers are sorted with the worst first.
	if len(detail.Consumers) > 0 && detail.Consumers[0].Condition.NeedsAttention() {
		worst := detail.Consumers[0]
		lines = append(lines, "Consumer "+bus.ShellQuote(worst.Name)+" "+consumerAdvice(worst))
		_, isGranted := cmdutil.FindGrant(me.Grants, s.Account)
		if mayInspect := isGranted || me.Role == bus.Admin; mayInspect && worst.Unacked > 0 && worst.Condition != bus.AppUnavailable {
			lines = append(lines, "To see the message that it is waiting on: "+consumerCommandLine("show", streamFullName(s), worst.Name))
		}
	}
	if s.StalledConsumers > 0 || s.LosingConsumers > 0 || s.RepeatingConsumers > 0 {
		lines = append(lines, "If that is intended, you can silence this warning in the consumer's metadata. See: unibusctl help watching")
	}
	if slices.Contains(s.Faults, bus.AppOverloaded) && me.Role == bus.Admin {
		lines = append(lines, "To see when messages were dropped: unibusctl logs")
	}
	return slices.Concat(lines, describeConsumerIntents(detail), natsCommandAdvice(s, me))
}

// nearestLimitFlag returns the `nats stream edit` flag for the limit that the stream is closest to: messages or bytes.
func nearestLimitFlag(s bus.AppStreamInfo) bus.ShellLiteral {
	fractionUsed := func(used uint64, limit int64) float64 {
		if limit <= 0 {
			return 0
		}
		return float64(used) / float64(limit)
	}
	if fractionUsed(s.Messages, s.MaxMessages) > fractionUsed(s.Bytes, s.MaxBytes) {
		return "--max-msgs=N"
	}
	return "--max-bytes=SIZE"
}

// consumerAdvice explains a consumer's problem and what to do about it. The text continues a sentence that begins with
// the consumer's name.
func consumerAdvice(c bus.AppConsumerInfo) string {
	connListCmd := bus.Command("unibusctl conn list --account %s", c.Account)
	isAtUnackedLimit := c.MaxUnacked > 0 && c.Unacked >= c.MaxUnacked
	switch {
	case c.Condition == bus.AppUnavailable:
		return "has no leader. To see which node is missing: unibusctl status"
	case c.Condition == bus.AppLosing:
		return lossAdvice(c, connListCmd)
	case c.Condition == "ahead":
		return "is positioned beyond the end of the stream, so it misses new messages. For details: " +
			consumerCommandLine("show", string(c.Account)+"/"+c.Stream, c.Name)
	case c.Condition == bus.AppBehind:
		return "gets messages faster than the application can process them. Run more instances. To see those connected now: " + connListCmd
	case c.Condition == bus.AppRepeating:
		return "delivers messages many times before they are acknowledged. Fetch fewer at once from this consumer, or " +
			"raise its ack_wait. If the application rejects messages, check the application's log."
	case c.Redelivered > 0 && c.Connected:
		return "keeps redelivering the same messages, and none are acknowledged. Check the application's log."
	case isAtUnackedLimit:
		return "has reached its max_ack_pending, and gets no acknowledgements. Check whether the application is stuck: " + connListCmd
	case !c.Connected:
		return "has no program reading its messages. Start the application, or pause or delete the consumer. To see who is connected: " + connListCmd
	}
	return "has a connected application that isn't acknowledging messages. Check whether it is stuck: " + connListCmd
}

func noteOmitted(a *cmdutil.App, listed, total int) {
	if listed < total {
		a.Infof("Showing only the worst %d of %d entries. To see all, add --limit 0.", listed, total)
	}
}

// noteCoverage says which stream and consumer statistics are missing or out of date.
func noteCoverage(a *cmdutil.App, c bus.AppCoverage) {
	if len(c.Missing) > 0 {
		a.Infof("No current statistics from %s. Streams and consumers whose leader is there may be missing or out of date.", strings.Join(c.Missing, ", "))
	}
	noteIncomplete(a, c)
	if !c.MeasuredAt.IsZero() && cmdutil.ClusterNow(a).Sub(c.MeasuredAt) > staleStatsAge {
		a.Infof("These statistics are up to %s old.", cmdutil.AgeOf(a, c.MeasuredAt))
	}
}

func noteIncomplete(a *cmdutil.App, c bus.AppCoverage) {
	for _, account := range c.Incomplete {
		a.Infof("WARNING: not all streams and consumers of account %s are monitored, so problems may be missed. There are "+
			"too many, they are too large, or a server is too slow.", account)
	}
}

// maxAttentionLines keeps the status on one screen.
const maxAttentionLines = 8

// attentionLines returns the lines that list what needs attention. Each item is followed by its suggested command,
// indented, unless the next item suggests the same one. attention may be nil.
func attentionLines(a *cmdutil.App, attention *bus.Attention) (lines []string) {
	if attention == nil {
		return nil
	}

	items := attention.Items
	if !a.Verbose {
		items = items[:min(len(items), maxAttentionLines)]
	}

	for i, item := range items {
		lines = append(lines, "- "+item.What)
		nextHasSameCommand := slices.ContainsFunc(items[i+1:min(i+2, len(items))], func(next bus.AttentionItem) bool { return next.Next == item.Next }) // looks at items[i+1], if there is one; Next is the suggested command
		if item.Next != "" && !nextHasSameCommand {
			lines = append(lines, "  "+item.Next)
		}
	}

	if more := attention.Total - len(items); more > 0 {
		lines = append(lines, fmt.Sprintf("And %d more: unibusctl status --verbose; unibusctl stream list", more))
	}
	return lines
}

func attentionSummary(attention *bus.Attention) string {
	if attention.Total == 1 {
		return "1 thing needs attention"
	}
	return fmt.Sprintf("%d things need attention", attention.Total)
}

// showAttention prints what needs attention for a terminal, under a heading. It prints nothing if there are no items.
func showAttention(a *cmdutil.App, attention *bus.Attention) (err error) {
	for i, line := range attentionLines(a, attention) {
		if i == 0 {
			err = a.PrintText("\nNeeds attention:\n")
		}
		if strings.HasPrefix(line, " ") { // a command is never wrapped
			err = errors.Join(err, a.PrintText("  "+a.CompleteCommands(wording.OneLine(line))+"\n"))
		} else {
			err = errors.Join(err, a.PrintWrapped("%s", line))
		}
	}
	return err
}

// noteAttention prints on stderr what needs attention. It is for pipes, whose tables on stdout are stable.
func noteAttention(a *cmdutil.App, attention *bus.Attention) {
	for i, line := range attentionLines(a, attention) {
		if i == 0 {
			a.Infof("WARNING: %s:", attentionSummary(attention))
		}
		a.Infof("%s", line)
	}
}

// noteViolations tells the users of a cluster with application accounts where to find permission violations. status
// doesn't list those, because a denial is often just what was intended.
func noteViolations(a *cmdutil.App, attention *bus.Attention) {
	if hasAccounts := attention != nil && !attention.MeasuredAt.IsZero(); hasAccounts {
		a.Infof("To see applications' permission violations: unibusctl conn problems")
	}
}
