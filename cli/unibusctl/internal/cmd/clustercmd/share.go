package clustercmd

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/inventoryedit"
	"unibus.internal/cli/unibusctl/internal/ops/rollout"
	"unibus.internal/cli/unibusctl/internal/term"
)

func ShareCommand(a *cmdutil.App) *cli.Command {
	return &cli.Command{
		Name: "share", Usage: "share subjects, services and consumers between accounts",
		Description: "Manages NATS exports and imports between application accounts, which are otherwise isolated from each\n" +
			"other. A share lets applications in one account use specific subjects, a service or a JetStream consumer\n" +
			"in another.\n\n" +
			"Shares are stored in nodes.env, so only an operator can add or remove them. For a guide, see\n" +
			"`unibusctl help sharing`.",
		Subcommands: []*cli.Command{shareListCommand(a), shareAddCommand(a), shareRemoveCommand(a)},
	}
}

func shareListCommand(a *cmdutil.App) *cli.Command {
	return &cli.Command{
		Name: "list", Usage: "list what accounts share with each other",
		Description: "Lists the shares (exports from one account to another) that are active on the servers. Admins see all\n" +
			"shares, and other users see those that involve their accounts. Exits with code 3 if a node doesn't\n" +
			"respond.\n\n" +
			"   unibusctl share list",
		Action: func(c *cli.Context) error {
			return a.WithBackend(c.Context, cmdutil.AccountsTimeout, func(ctx context.Context, b cmdutil.Backend) error {
				list, err := b.AppAccounts(ctx, bus.AppAccountQuery{SkipUsage: true})
				if err != nil {
					return err
				}
				return cmp.Or(printShareList(a, list), cmdutil.CheckAccountsComplete(list))
			})
		},
	}
}

func printShareList(a *cmdutil.App, list bus.AppAccountList) error {
	shares := append([]bus.AppShareInfo{}, cmdutil.SharesIn(list)...)
	if len(shares) == 0 && !a.JSON {
		a.Infof("No shares (exports from one account to another) are visible to you. To add one: unibusctl share add --help")
		return nil
	}
	defer cmdutil.WarnAboutShares(a, shares, nil /* grants */)
	return term.PrintRows(&a.Console, map[string]any{"shares": shares, "missing": list.Missing}, shares, cmdutil.ShareHeader(), cmdutil.ShareRow)
}

// shareOptions holds the arguments and flags that identify a share.
type shareOptions struct {
	from, to                        bus.AppAccount
	subjects, service, consumer, as string
}

func (o *shareOptions) flags() []cli.Flag {
	return []cli.Flag{
		&cli.StringFlag{Name: "subjects", Usage: "let TO receive messages that FROM publishes on subject `PATTERN`", Destination: &o.subjects},
		&cli.StringFlag{Name: "service", Usage: "let TO send requests to a service in FROM on subject `PATTERN`", Destination: &o.service},
		&cli.StringFlag{Name: "consumer", Usage: "let TO pull from `STREAM/CONSUMER`, or use it to mirror the stream", Destination: &o.consumer},
		&cli.StringFlag{Name: "as", Usage: "subject `PATTERN` under which the shared subjects or service appear in TO", Destination: &o.as},
	}
}

func (o *shareOptions) parseAccounts() cli.BeforeFunc {
	return cmdutil.ParseArgs(cmdutil.ParseInto(&o.from, bus.ParseAppAccount), cmdutil.ParseInto(&o.to, bus.ParseAppAccount))
}

// share builds and validates the share between two accounts that the arguments and flags describe. Exactly one of
// --subjects, --service and --consumer must be set.
func (o *shareOptions) share() (bus.AppShare, error) {
	s := bus.AppShare{From: o.from, To: o.to}

	// Find out which flag is set by joining all three values. With only --service=b, the result "b" equals that flag's
	// value. With --subjects=a as well, the result "ab" equals none of them, which leads to the default case.
	switch joined := o.subjects + o.service + o.consumer; joined {
	case "": // no flag is set
		return s, clierr.Usagef("use --subjects, --service or --consumer to say what is shared between the two accounts")
	case o.subjects:
		s.Kind, s.Subject = bus.ShareSubjects, joined
	case o.service:
		s.Kind, s.Subject = bus.ShareService, joined
	case o.consumer: // the value is STREAM/CONSUMER
		s.Kind = bus.ShareConsumer
		s.Stream, s.Consumer, _ = strings.Cut(joined, "/")
	default: // several flags are set
		return s, clierr.Usagef("use only one of --subjects, --service and --consumer at a time")
	}

	// --as renames the subject in the receiving account. Ignore it if the name stays the same.
	if o.as != s.Subject {
		s.As = o.as
	}
	if err := s.Validate(); err != nil {
		return s, clierr.Usagef("%v", err)
	}
	return s, nil
}

// shareAddCommand returns `share add`.
func shareAddCommand(a *cmdutil.App) *cli.Command {
	var o shareOptions
	return withInventory(a, cli.Command{
		Name: "add", ArgsUsage: "FROM TO", Usage: "share subjects, a service or a consumer with another account",
		Description: "Exports subjects, a service or a consumer from account FROM, and imports it into account TO. " +
			"Applications in TO don't need their own access to FROM. No clients are disconnected.\n\n" +
			"If the new share overlaps an existing one, an account may be able to read requests that another account sends to a " +
			"service. In that case, the command warns you and asks for confirmation.\n\n" +
			"   unibusctl share add shop stats --subjects 'orders.>' --as 'shop.orders.>'\n" +
			"   unibusctl share add shop stats --service 'prices.*'\n" +
			"   unibusctl share add shop stats --consumer ORDERS/to-stats",
		Flags: o.flags(), Before: o.parseAccounts(),
	}, func(c *cli.Context, cluster inventoryedit.Cluster) error {
		s, err := o.share()
		if err != nil {
			return err
		}

		var isNew bool
		err = cluster.Change(c.Context, func(d *inventoryedit.Draft) (err error) {
			isNew, err = d.AddShare(s)
			return err
		})
		if err != nil {
			return err
		}

		defer warnOfImportersOwners(c.Context, a, cluster, s) // deferred so that it appears after the result
		if s.Kind == bus.ShareConsumer {
			defer a.Infof("%s", describeConsumerUse(s)) // deferred so that it appears after the result
		}
		result := map[string]any{"share": s, "added": isNew}
		if !isNew {
			return a.PrintResult(result, "shared already: %s", s)
		}
		return a.PrintResult(result, "shared %s", s)
	})
}

// shareRemoveCommand returns `share remove`.
func shareRemoveCommand(a *cmdutil.App) *cli.Command {
	var o shareOptions
	return withInventory(a, cli.Command{
		Name: "remove", ArgsUsage: "FROM TO", Usage: "stop sharing subjects, a service or a consumer",
		Description: "Removes a share (an export from account FROM to account TO) from all nodes. Identify the share with the\n" +
			"accounts and flags that you used to add it. Messages that account TO has already copied aren't deleted,\n" +
			"and no clients are disconnected.\n\n" +
			"   unibusctl share remove shop stats --subjects 'orders.>' --yes",
		Flags: o.flags(), Before: o.parseAccounts(),
	}, func(c *cli.Context, cluster inventoryedit.Cluster) error {
		s, err := o.share()
		if err != nil {
			return err
		}
		if err := cluster.Change(c.Context, func(d *inventoryedit.Draft) error { return d.RemoveShare(c.Context, s) }); err != nil {
			return err
		}

		// After the result, warn that open pull requests on a shared consumer may still get messages.
		defer rollout.WarnOfOpenPulls(&a.Console, s)
		return a.PrintResult(map[string]any{"share": s, "removed": true}, "ended on all nodes: %s", s)
	})
}

// describeConsumerUse tells the operator how the importing account can use a shared consumer.
func describeConsumerUse(s bus.AppShare) string {
	return fmt.Sprintf("Account %s can use the consumer with the API prefix %s. To feed a mirror, the consumer must deliver to %s",
		s.To, s.APIPrefix(), s.DeliverSubject())
}
