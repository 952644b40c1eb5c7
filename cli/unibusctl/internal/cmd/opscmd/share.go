package opscmd

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/declare"
	"unibus.internal/cli/unibusctl/internal/ops/rollout"
	"unibus.internal/cli/unibusctl/internal/term"
)

func ShareCommand(a *cmdutil.App) *cli.Command {
	return &cli.Command{
		Name: "share", Usage: "share subjects, services and consumers between accounts",
		Description: "A share lets the programs of one application account use a part of another. The operator adds and\n" +
			"removes shares, which are rows of the inventory: unibusctl help sharing.",
		Subcommands: []*cli.Command{shareListCommand(a), shareAddCommand(a, withInventory), shareRemoveCommand(a, withInventory)},
	}
}

func localShareCommand(a *cmdutil.App) *cli.Command {
	return &cli.Command{
		Name: "share", Usage: "share subjects, a service or a consumer between accounts",
		Description: "These are the commands of unibusctl share, for the cluster in --dir instead of that of your profile.\n\n" +
			"   unibusctl local share add shop stats --subjects 'orders.>'\n   unibusctl help sharing",
		Subcommands: []*cli.Command{shareAddCommand(a, withLocalInventory), shareRemoveCommand(a, withLocalInventory)},
	}
}

func shareListCommand(a *cmdutil.App) *cli.Command {
	return &cli.Command{
		Name: "list", Usage: "list the shares that the servers have",
		Description: "Admins see all shares, and others those of their accounts. Exit code 3 if a node does not answer.\n\n" +
			"   unibusctl share list",
		Action: func(c *cli.Context) error {
			return a.WithBackend(c.Context, cmdutil.AccountsTimeout, func(ctx context.Context, b cmdutil.Backend) error {
				list, err := b.AppAccounts(ctx, bus.AppAccountQuery{})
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
		a.Infof("There is no share that you may see. To add one: unibusctl share add --help")
		return nil
	}
	defer cmdutil.WarnAboutShares(a, shares, nil)
	return term.PrintRows(&a.Console, map[string]any{"shares": shares, "missing": list.Missing}, shares, cmdutil.ShareHeader(), cmdutil.ShareRow)
}

// shareOptions name a share on the command line.
type shareOptions struct {
	from, to                        bus.AppAccount
	subjects, service, consumer, as string
}

func (o *shareOptions) flags() []cli.Flag {
	return []cli.Flag{
		&cli.StringFlag{Name: "subjects", Usage: "TO receives what FROM publishes on `PATTERN`", Destination: &o.subjects},
		&cli.StringFlag{Name: "service", Usage: "TO sends requests to FROM on `PATTERN`", Destination: &o.service},
		&cli.StringFlag{Name: "consumer", Usage: "TO pulls from `STREAM/CONSUMER`, or mirrors through it", Destination: &o.consumer},
		&cli.StringFlag{Name: "as", Usage: "`PATTERN` of the subjects or the service in TO", Destination: &o.as},
	}
}

func (o *shareOptions) parseAccounts() cli.BeforeFunc {
	return cmdutil.ParseArgs(cmdutil.ParseInto(&o.from, bus.ParseAppAccount), cmdutil.ParseInto(&o.to, bus.ParseAppAccount))
}

func (o *shareOptions) share() (bus.AppShare, error) {
	s := bus.AppShare{From: o.from, To: o.to}
	switch given := o.subjects + o.service + o.consumer; given {
	case "":
		return s, term.Usagef("say what is shared: --subjects, --service or --consumer")
	case o.subjects:
		s.Kind, s.Subject = bus.ShareSubjects, given
	case o.service:
		s.Kind, s.Subject = bus.ShareService, given
	case o.consumer:
		s.Kind = bus.ShareConsumer
		s.Stream, s.Consumer, _ = strings.Cut(given, "/")
	default:
		return s, term.Usagef("--subjects, --service and --consumer need a share each")
	}
	if o.as != s.Subject {
		s.As = o.as
	}
	if err := s.Validate(); err != nil {
		return s, term.Usagef("%v", err)
	}
	return s, nil
}

func shareAddCommand(a *cmdutil.App, with inventoryFinder) *cli.Command {
	var o shareOptions
	return with(a, cli.Command{
		Name: "add", ArgsUsage: "FROM TO", Usage: "let account TO use a part of account FROM",
		Description: "The programs of TO need no grant for FROM. Nobody is disconnected. It asks first if a third account\n" +
			"could then read the requests to a shared service.\n\n" +
			"   unibusctl share add shop stats --subjects 'orders.>' --as 'shop.orders.>'\n" +
			"   unibusctl share add shop stats --service 'prices.*'\n" +
			"   unibusctl share add shop stats --consumer ORDERS/to-stats",
		Flags: o.flags(), Before: o.parseAccounts(),
	}, func(c *cli.Context, cluster declare.Cluster) error {
		s, err := o.share()
		if err != nil {
			return err
		}
		var isNew bool
		err = cluster.Change(c.Context, func(d *declare.Draft) (err error) {
			isNew, err = d.AddShare(s)
			return err
		})
		if err != nil {
			return err
		}
		if s.Kind == bus.ShareConsumer {
			defer a.Infof("%s", describeConsumerUse(s))
		}
		result := map[string]any{"share": s, "added": isNew}
		if !isNew {
			return a.PrintResult(result, "shared already: %s", s)
		}
		return a.PrintResult(result, "shared %s", s)
	})
}

func shareRemoveCommand(a *cmdutil.App, with inventoryFinder) *cli.Command {
	var o shareOptions
	return with(a, cli.Command{
		Name: "remove", ArgsUsage: "FROM TO", Usage: "end a share on all nodes",
		Description: "What TO has copied stays there. Nobody is disconnected.\n\n" +
			"   unibusctl share remove shop stats --subjects 'orders.>' --yes",
		Flags: o.flags(), Before: o.parseAccounts(),
	}, func(c *cli.Context, cluster declare.Cluster) error {
		s, err := o.share()
		if err != nil {
			return err
		}
		if err := cluster.Change(c.Context, func(d *declare.Draft) error { return d.RemoveShare(c.Context, s) }); err != nil {
			return err
		}
		defer rollout.WarnOfOpenPulls(&a.Console, s)
		return a.PrintResult(map[string]any{"share": s, "removed": true}, "ended on all nodes: %s", s)
	})
}

// describeConsumerUse says what the two sides need to know of a shared consumer.
func describeConsumerUse(s bus.AppShare) string {
	return fmt.Sprintf("Account %s reaches it with the API prefix %s. For a mirror, it must deliver to %s", s.To, s.APIPrefix(), s.DeliverSubject())
}
