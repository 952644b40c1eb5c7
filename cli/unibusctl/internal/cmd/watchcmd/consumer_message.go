package watchcmd

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/streamclient"
	"unibus.internal/internal/wording"
)

// consumerTarget holds the arguments of consumer show and consumer skip.
type consumerTarget struct {
	account          bus.AppAccount
	stream, consumer string
	seq              uint64 // 0: the oldest unacknowledged message
}

func (t *consumerTarget) fullStreamName() string { return string(t.account) + "/" + t.stream }

func (t *consumerTarget) parseArgs() cli.BeforeFunc {
	return cmdutil.ParseArgs(t.parseStream, cmdutil.ParseInto(&t.consumer, parseAppConsumerName), cmdutil.ParseInto(&t.seq, parseStreamSeq))
}

// parseStream parses the ACCOUNT/STREAM argument into t.
func (t *consumerTarget) parseStream(_ *cli.Context, name string) error {
	var q bus.AppFiguresQuery
	if err := parseStreamName(name, &q); err != nil {
		return err
	}
	if q.Account == "" {
		return &clierr.UsageError{Problem: "specify the stream with its account, such as shop/ORDERS", Next: "unibusctl consumer list"}
	}
	t.account, t.stream = q.Account, q.Stream
	return nil
}

func parseAppConsumerName(s string) (string, error) {
	if !streamclient.IsName(s) {
		return "", bus.E(bus.Invalid, "%s is not the name of a consumer", wording.Quote(s))
	}
	return s, nil
}

func parseStreamSeq(s string) (uint64, error) {
	seq, err := strconv.ParseUint(s, 10, 64)
	if err != nil || seq == 0 {
		return 0, clierr.Usagef("%s is not a message's sequence number, such as 37", wording.Quote(s))
	}
	return seq, nil
}

func consumerShowCommand(a *cmdutil.App) *cli.Command {
	var t consumerTarget
	return &cli.Command{
		Name: "show", ArgsUsage: "ACCOUNT/STREAM CONSUMER [SEQ]", Usage: "show why a consumer gets nothing, or is stuck",
		Description: "Shows a consumer's position and its oldest unacknowledged message, without changing anything. To see\n" +
			"another message that it is waiting on, add that message's stream sequence number as SEQ.\n\n" +
			"If the consumer gets no messages, it says why: its filter matches none of the stream's messages, no client is\n" +
			"pulling, it is paused, or it has reached its limit of unacknowledged messages.\n\n" +
			"You need access to the account, even if you are an admin. Long payloads are shortened, so use --json to\n" +
			"save the whole message.\n\n" +
			"   unibusctl consumer show shop/ORDERS billing\n" +
			"   unibusctl consumer show shop/ORDERS billing 37 --json",
		Before: t.parseArgs(),
		Action: func(c *cli.Context) error {
			return withConsumer(c.Context, a, t, "" /* consumerToAck */, func(stream *streamclient.Client, consumer *streamclient.Consumer) error {
				// The output also says whether the message could be skipped, which is what CheckSkip's error tells.
				return printConsumerDetail(a, t, consumer, stream.CheckSkip(consumer))
			})
		},
	}
}

func consumerSkipCommand(a *cmdutil.App) *cli.Command {
	var t consumerTarget
	return &cli.Command{
		Name: "skip", ArgsUsage: "ACCOUNT/STREAM CONSUMER SEQ", Usage: "stop a consumer from redelivering one message",
		Description: "Unblocks a consumer whose application keeps failing on one message. SEQ is the message's stream sequence\n" +
			"number, which `unibusctl consumer show` prints. Other messages and consumers aren't affected.\n\n" +
			"Skipping can't be undone, so the command asks first. A work queue deletes the skipped message, and an\n" +
			"interest stream deletes it once no other consumer needs it.\n\n" +
			"The consumer must use explicit acks, and you need permission to read and acknowledge its messages.\n\n" +
			"To replay messages instead, run `nats consumer reset STREAM CONSUMER --sequence SEQ`. The consumer then delivers " +
			"every stored message from SEQ onwards again.\n\n" +
			"   unibusctl consumer skip shop/ORDERS billing 37",
		Before: t.parseArgs(),
		Action: func(c *cli.Context) error {
			return withConsumer(c.Context, a, t, t.consumer, func(stream *streamclient.Client, consumer *streamclient.Consumer) error {
				return runConsumerSkip(c.Context, a, t, stream, consumer)
			})
		},
	}
}

// withConsumer connects to t's account as the user, inspects the consumer and its message, and calls do with the
// stream's client and the result. consumerToAck is empty if do only reads.
func withConsumer(
	ctx context.Context, a *cmdutil.App, t consumerTarget, consumerToAck string, do func(*streamclient.Client, *streamclient.Consumer) error,
) error {
	return cmdutil.WithMemberClient(a, "reading messages needs a user with access to the account", func(m cmdutil.MemberClient) error {
		ctx, cancel := a.WithTimeout(ctx, dialog.ChangeTimeout)
		defer cancel()

		cfg := client.DialConfig{URLs: strings.Split(a.Settings.NATSURL, ","), CAFile: a.Settings.CA, Identity: m.Id, Name: a.Command, API: m.API}
		var nc *nats.Conn
		stream, err := streamclient.Open(ctx, m.API, t.account, t.stream, consumerToAck, func(inbox string) (_ *nats.Conn, err error) {
			nc, err = streamclient.Connect(cfg, t.account, inbox)
			return nc, err
		})
		if err != nil {
			return err
		}
		defer nc.Close()

		consumer, err := stream.Inspect(ctx, t.consumer, t.seq)
		if err != nil {
			return err
		}
		return do(stream, consumer)
	})
}

// runConsumerSkip asks for confirmation, and then stops the consumer from redelivering message t.seq.
func runConsumerSkip(ctx context.Context, a *cmdutil.App, t consumerTarget, stream *streamclient.Client, consumer *streamclient.Consumer) error {
	if err := stream.CheckSkip(consumer); err != nil {
		return err
	}
	if err := a.ConfirmPlan(describeSkip(a, t, consumer), fmt.Sprintf("skip message %d?", t.seq)); err != nil {
		return err
	}

	ctx, cancel := a.WithTimeout(ctx, dialog.ChangeTimeout)
	defer cancel()
	after, err := stream.Skip(ctx, t.consumer, consumer.CreatedAt, t.seq)
	if err != nil {
		return err
	}

	after.Message = consumer.Message // the result still shows the skipped message
	return a.PrintResult(consumerDetail{t.account, after}, "Skipped message %d. Consumer %s now has %s.",
		t.seq, wording.OneLine(t.consumer), wording.Pluralize(after.Unacked, "unacknowledged message"))
}
