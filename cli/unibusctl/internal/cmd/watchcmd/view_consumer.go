package watchcmd

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/streamclient"
	"unibus.internal/internal/wording"
)

// maxPayloadPreview is the number of characters that consumer show prints of a payload.
const maxPayloadPreview = 1000

// consumerDetail is the result of consumer show and consumer skip.
type consumerDetail struct {
	Account bus.AppAccount `json:"app_account"`
	*streamclient.Consumer
}

// consumerCommandLine returns a command for the user to copy. verb may include flags.
func consumerCommandLine(verb bus.ShellLiteral, stream, consumer string) string {
	if strings.HasPrefix(consumer, "-") {
		verb += " --" // so that the name isn't taken for a flag
	}
	return bus.Command("unibusctl consumer %s %s %s", verb, stream, consumer)
}

// printConsumerDetail prints a consumer and the message that it is waiting on, with advice on its problems. skipErr
// says why that message can't be skipped, or is nil if it can.
func printConsumerDetail(a *cmdutil.App, t consumerTarget, c *streamclient.Consumer, skipErr error) error {
	if a.JSON {
		return a.Print(consumerDetail{t.account, c}, nil)
	}

	// The rows of a piped table are stable, so there the extra fields go to stderr.
	fields := consumerFields(t, c)
	extra := [][2]string{
		{"Stream subjects", cmp.Or(strings.Join(c.StreamSubjects, " "), "(copied from other streams)")},
		{"Waiting pulls", fmt.Sprint(c.WaitingPulls)},
	}
	if a.IsPretty() {
		fields, extra = append(fields, extra...), nil
	}
	err := a.PrintFields(append(fields, messageFields(c.Message)...))
	for _, field := range extra {
		a.Infof("%s: %s", field[0], wording.OneLine(field[1]))
	}

	if c.IsAhead {
		a.WarnAlways("this consumer is ahead of its stream, and will miss all new messages up to sequence %d. Unless that is "+
			"intended, recreate it with a start sequence no higher than %d.", c.Position, c.LastSeq+1)
	}
	for _, obstacle := range c.Obstacles {
		a.Infof("%s %s", wording.OneLine(obstacle.Summary), obstacle.Advice)
	}
	if c.Redelivered > 0 && c.Unacked > 0 {
		a.Infof("Messages are being redelivered, which means that the application rejects them or doesn't acknowledge them in time.")
	}
	if c.Note != "" {
		a.Infof("%s", c.Note)
	}

	switch {
	case c.Message == nil:
	case skipErr != nil:
		a.Infof("You can't skip this message: %v.", skipErr)
	default:
		a.Infof("If the application can never process this message, you can skip it: %s %d",
			consumerCommandLine("skip", t.fullStreamName(), c.Name), c.Message.Seq)
	}
	return err
}

// consumerFields returns the labels and values that `consumer show` prints for a consumer.
func consumerFields(t consumerTarget, c *streamclient.Consumer) [][2]string {
	acks := c.AckPolicy
	if c.AckWaitSeconds > 0 {
		acks += ", due within " + time.Duration(c.AckWaitSeconds*float64(time.Second)).String()
	}
	unacked := fmt.Sprint(c.Unacked)
	if c.MaxUnacked > 0 {
		unacked += fmt.Sprintf(" (limit %d)", c.MaxUnacked)
	}

	return [][2]string{
		{"Consumer", c.Name},
		{"Stream", t.fullStreamName()},
		{"Filter", strings.Join(c.Filters, " ")},
		{"Acks", acks},
		{"Position", fmt.Sprintf("%d (the stream ends at %d)", c.Position, c.LastSeq)},
		{"Pending", fmt.Sprint(c.Pending)},
		{"Unacked", unacked},
		{"Redelivered", fmt.Sprint(c.Redelivered)},
	}
}

// messageFields returns the labels and values that `consumer show` prints for m, which may be nil.
func messageFields(m *streamclient.Message) [][2]string {
	if m == nil {
		return nil
	}
	fields := [][2]string{{"Message", fmt.Sprint(m.Seq)}, {"Subject", m.Subject}, {"Stored", wording.FormatTime(&m.Time)}}
	for _, name := range slices.Sorted(maps.Keys(m.Header)) {
		fields = append(fields, [2]string{"Header", name + ": " + strings.Join(m.Header[name], ", ")})
	}
	return append(fields, [2]string{"Payload", previewPayload(m.Data)})
}

// previewPayload returns a message's payload for display. It shortens long text, and only describes binary data.
func previewPayload(data []byte) string {
	size := wording.FormatSize(int64(len(data)))
	switch {
	case len(data) == 0:
		return "(empty)"
	case !utf8.Valid(data):
		return fmt.Sprintf("(%s of binary data; use --json to get it)", size)
	case utf8.RuneCount(data) > maxPayloadPreview:
		return fmt.Sprintf("%.*s... (use --json to get all %s)", maxPayloadPreview, data, size)
	}
	return string(data)
}

// describeSkip returns what the user should know before confirming `consumer skip`, such as whether the message will be
// deleted.
func describeSkip(a *cmdutil.App, t consumerTarget, c *streamclient.Consumer) []string {
	lines := []string{wording.OneLine(fmt.Sprintf("Consumer %s of %s will never deliver message %d (%s) again.",
		c.Name, t.fullStreamName(), t.seq, c.Message.Subject))}
	if c.Note != "" {
		lines = append(lines, "WARNING: "+c.Note)
	}

	warning := c.DeletionWarning()
	if warning == "" {
		return append(lines, "The message stays in the stream.")
	}
	lines = append(lines, "WARNING: "+warning)
	if !a.Yes { // with --yes, there is no prompt at which to stop and save the message
		show := consumerCommandLine("show --json", t.fullStreamName(), c.Name)
		lines = append(lines, fmt.Sprintf("To save a copy first: %s %d > message-%d.json", show, t.seq, t.seq))
	}
	return lines
}
