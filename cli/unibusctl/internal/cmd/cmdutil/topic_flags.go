package cmdutil

import (
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
)

// TopicFlags holds the flags that limit a membership to some topics.
type TopicFlags struct{ subscribe, publish []string }

// Flags returns --subscribe and --publish, which limit a room member to certain topics. They store their patterns in t.
func (t *TopicFlags) Flags() []cli.Flag {
	return []cli.Flag{
		&cli.StringSliceFlag{
			Name: "subscribe", Action: ParseIntoList(&t.subscribe, ParseString),
			Usage: "allow reading only topics that match this `PATTERN`, such as 'cmd.{handle}.>'; can be repeated",
		},
		&cli.StringSliceFlag{
			Name: "publish", Action: ParseIntoList(&t.publish, ParseString),
			Usage: "allow publishing only on topics that match this `PATTERN`; can be repeated",
		},
	}
}

// Permissions returns the topic permissions that the flags specify, or nil if neither flag was given. If only one was
// given, the other direction allows no topics.
func (t *TopicFlags) Permissions() *bus.TopicPermissions {
	if t.subscribe == nil && t.publish == nil {
		return nil
	}
	return &bus.TopicPermissions{Subscribe: t.subscribe, Publish: t.publish}
}
