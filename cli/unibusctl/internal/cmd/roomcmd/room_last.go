package roomcmd

import (
	"strconv"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/rooms/messaging"
	"unibus.internal/cli/unibusctl/internal/term"
)

func roomLastCommand(a *cmdutil.App) *cli.Command {
	var id bus.RoomID
	var topic string
	var raw bool
	return &cli.Command{
		Name: "last", ArgsUsage: "ROOM TOPIC", Usage: "print the newest message of a topic in a durable room",
		Description: "It takes one request, however old the message is. Exit code 1 if the topic has no message. With --json it\n" +
			"also prints the sequence number, which room pub --if-last takes.\n\n" +
			"   unibusctl room last fleet release\n   version=$(unibusctl room last fleet release --raw)",
		Flags:  []cli.Flag{&cli.BoolFlag{Name: "raw", Usage: "print only the payload", Destination: &raw}},
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&id, bus.ParseRoomID), cmdutil.ParseInto(&topic, bus.ParseTopic)),
		Action: func(c *cli.Context) error {
			if raw && a.JSON {
				return term.Usagef("set --raw or --json, not both")
			}
			return WithMessagingSession(a, func(session *messaging.Session) error { return session.Last(c.Context, id, topic, raw) })
		},
	}
}

func ifLastFlag(to **uint64) cli.Flag {
	return &cli.StringFlag{
		Name:  "if-last",
		Usage: "compare-and-set: store the one message only if the newest of its topic has this `SEQUENCE`; 0: if it has none",
		Action: cmdutil.ParseIntoNew(to, func(s string) (uint64, error) {
			seq, err := strconv.ParseUint(s, 10, 63)
			if err != nil {
				return 0, term.Usagef("--if-last needs a sequence number, or 0")
			}
			return seq, nil
		}),
	}
}
