package main

import (
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
)

// topicFlags holds the flags that limit a membership to some topics.
type topicFlags struct{ subscribe, publish []string }

func (t *topicFlags) flags() []cli.Flag {
	return []cli.Flag{
		&cli.StringSliceFlag{
			Name: "subscribe", Action: parseIntoList(&t.subscribe, parseString),
			Usage: "allow reading only topics that match this `PATTERN`, such as 'cmd.{handle}.>'; can be repeated",
		},
		&cli.StringSliceFlag{
			Name: "publish", Action: parseIntoList(&t.publish, parseString),
			Usage: "allow publishing only on topics that match this `PATTERN`; can be repeated",
		},
	}
}

// permissions returns nil if neither flag was given. Otherwise a direction without a flag allows no topic.
func (t *topicFlags) permissions() *bus.TopicPermissions {
	if t.subscribe == nil && t.publish == nil {
		return nil
	}
	return &bus.TopicPermissions{Subscribe: t.subscribe, Publish: t.publish}
}
