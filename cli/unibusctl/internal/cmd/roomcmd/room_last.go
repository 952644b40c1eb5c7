package roomcmd

import (
	"strconv"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/rooms/messaging"
)

func roomLastCommand(a *cmdutil.App) *cli.Command {
	var id bus.RoomID
	var topic string
	var raw bool
	return &cli.Command{
		Name: "last", ArgsUsage: "ROOM TOPIC", Usage: "print the newest message of a topic in a durable room",
		Description: "Fetches the latest message on TOPIC in a single request, no matter how old it is. Exits with code 1 if\n" +
			"the topic has no messages.\n\n" +
			"For a compare-and-set update, get the message's sequence number with --json, and pass it to the\n" +
			"--if-last flag of `unibusctl room pub`.\n\n" +
			"   unibusctl room last fleet release\n" +
			"   version=$(unibusctl room last fleet release --raw)",
		Flags:  []cli.Flag{&cli.BoolFlag{Name: "raw", Usage: "print only the payload", Destination: &raw}},
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&id, bus.ParseRoomID), cmdutil.ParseInto(&topic, bus.ParseTopic)),
		Action: func(c *cli.Context) error {
			if raw && a.JSON {
				return clierr.Usagef("set --raw or --json, not both")
			}
			return WithMessagingSession(a, func(session *messaging.Session) error { return session.Last(c.Context, id, topic, raw) })
		},
	}
}

// ifLastFlag returns the --if-last flag, which makes publishing conditional. *to stays nil unless the flag is given.
func ifLastFlag(to **uint64) cli.Flag {
	return &cli.StringFlag{
		Name:  "if-last",
		Usage: "publish only if the topic's latest message has this `SEQUENCE` number (compare-and-set); use 0 for an empty topic",
		Action: cmdutil.ParseIntoNew(to, func(s string) (uint64, error) {
			seq, err := strconv.ParseUint(s, 10, 63)
			if err != nil {
				return 0, clierr.Usagef("--if-last needs a sequence number, or 0 if you expect no previous message")
			}
			return seq, nil
		}),
	}
}
