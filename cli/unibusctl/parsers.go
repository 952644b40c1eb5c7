package main

import (
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/term"
)

// Each command is one function that returns a cli.Command. Its arguments and flags name the
// variables into which they are parsed, so that what runs afterwards has only typed values:
//
//	Before  parses the arguments: see parseArgs
//	Flags   Destination for a text, number or switch, and Action with parseInto for all others
//	Action  needs a cluster, nodes or files, calls one function for them, and prints

// installParsers wraps each command's Action so that it first runs Before and the flag actions. cli.Command.Run would do
// this, but unibusctl does not use it.
func installParsers(commands []*cli.Command) {
	for _, command := range commands {
		installParsers(command.Subcommands)
		run := command.Action
		command.Action = func(c *cli.Context) error {
			if command.Before != nil {
				if err := command.Before(c); err != nil {
					return err
				}
			}
			for _, f := range command.Flags {
				s, text := f.(*cli.StringFlag)
				if text && !c.IsSet(s.Name) && s.Value == "" {
					continue
				}
				if parsed, ok := f.(cli.ActionableFlag); ok {
					if err := parsed.RunAction(c); err != nil {
						return err
					}
				}
			}
			if err := refuseSecrets(c); err != nil { // last, because a parser can say better what it expects
				return err
			}
			return run(c)
		}
	}
}

// valueParser parses one argument or flag value.
type valueParser = func(c *cli.Context, s string) error

// parseInto returns a parser that stores its result in *to.
func parseInto[T any](to *T, parse func(string) (T, error)) valueParser {
	return func(_ *cli.Context, s string) (err error) {
		*to, err = parse(s)
		return err
	}
}

// skipIfEmpty wraps parse so that an empty value is ignored, as if the flag were not set. Filter flags use it.
func skipIfEmpty(parse valueParser) valueParser {
	return func(c *cli.Context, s string) error {
		if s == "" {
			return nil
		}
		return parse(c, s)
	}
}

// parseIntoNew is like parseInto for an optional value: *to stays nil if the flag is not set.
func parseIntoNew[T any](to **T, parse func(string) (T, error)) valueParser {
	return func(c *cli.Context, s string) error {
		*to = new(T)
		return parseInto(*to, parse)(c, s)
	}
}

// parseIntoList parses each value of a flag that can be repeated.
func parseIntoList[T any](to *[]T, parse func(string) (T, error)) func(*cli.Context, []string) error {
	return func(_ *cli.Context, values []string) error {
		for _, s := range values {
			v, err := parse(s)
			if err != nil {
				return err
			}
			*to = append(*to, v)
		}
		return nil
	}
}

// choiceParser returns a parser that accepts only the given words. what names the value in the error.
func choiceParser(what string, words ...string) func(string) (string, error) {
	return func(s string) (string, error) {
		if !slices.Contains(words, s) {
			return "", bus.E(bus.Invalid, "%s %s is refused: a %s must be %s", what, term.Quote(s), what, joinWithOr(words))
		}
		return s, nil
	}
}

// oneOf is like choiceParser, but reports any other word as a usage error.
func oneOf(flag string, words ...string) func(string) (string, error) {
	return func(s string) (string, error) {
		if !slices.Contains(words, s) {
			return "", term.Usagef("%s must be %s, not %s", flag, joinWithOr(words), term.Quote(s))
		}
		return s, nil
	}
}

func joinWithOr(words []string) string {
	last := len(words) - 1
	return strings.Join(words[:last], ", ") + " or " + words[last]
}

// stringArg returns a parser that stores an argument unchanged.
func stringArg(to *string) valueParser { return parseInto(to, parseString) }

func parseString(s string) (string, error) { return s, nil }

// parseArgs returns a Before hook that parses a command's positional arguments in order, one with each parser. Arguments that
// ArgsUsage shows in brackets are optional. If ArgsUsage ends in "...", the last parser handles all remaining arguments.
func parseArgs(parsers ...valueParser) cli.BeforeFunc {
	return func(c *cli.Context) error {
		usage := strings.Fields(c.Command.ArgsUsage)
		if n := c.NArg(); n < len(usage) && !strings.HasPrefix(usage[n], "[") {
			return term.MissingError(strings.TrimSuffix(usage[n], "..."))
		}
		for i, s := range c.Args().Slice() {
			if err := parsers[min(i, len(parsers)-1)](c, s); err != nil {
				return err
			}
		}
		return nil
	}
}

// appendArg returns a parser that appends each parsed argument to *to.
func appendArg[T any](to *[]T, parse func(string) (T, error)) valueParser {
	return func(_ *cli.Context, s string) error {
		v, err := parse(s)
		*to = append(*to, v)
		return err
	}
}
