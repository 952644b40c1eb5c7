package cmdutil

import (
	"slices"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/rooms/messaging"
	"unibus.internal/internal/wording"
)

// Each command is one function that returns a cli.Command. Its arguments and flags name the variables that they are
// parsed into, so that the action deals only with typed values:
//   - Before parses the arguments. See ParseArgs.
//   - Flags use Destination for a string, number or boolean, and Action with ParseInto for other types.
//   - Action finds the cluster, nodes or files, calls one function with them, and prints the result.

// InstallParsers wraps each command's Action so that it first runs Before and the flag actions. cli.Command.Run would do
// this, but unibusctl does not use it.
func InstallParsers(commands []*cli.Command) {
	for _, command := range commands {
		InstallParsers(command.Subcommands)
		run := command.Action
		command.Action = func(c *cli.Context) error {
			if command.Before != nil {
				if err := command.Before(c); err != nil {
					return err
				}
			}

			for _, f := range command.Flags {
				stringFlag, isString := f.(*cli.StringFlag)
				if isString && !c.IsSet(stringFlag.Name) && stringFlag.Value == "" {
					continue // neither given nor defaulted, so there is nothing to parse
				}
				if actionable, ok := f.(cli.ActionableFlag); ok {
					if err := actionable.RunAction(c); err != nil {
						return err
					}
				}
			}

			// Check for misplaced secrets last, because a parser's error says better what was expected.
			if err := rejectMisplacedSecrets(c); err != nil {
				return err
			}
			return run(c)
		}
	}
}

// ValueParser parses one argument or flag value.
type ValueParser = func(c *cli.Context, s string) error

// ParseInto returns a parser that stores its result in *to.
func ParseInto[T any](to *T, parse func(string) (T, error)) ValueParser {
	return func(_ *cli.Context, s string) (err error) {
		*to, err = parse(s)
		return err
	}
}

// ParseIntoNew is like ParseInto for an optional value: *to stays nil if the flag is not set.
func ParseIntoNew[T any](to **T, parse func(string) (T, error)) ValueParser {
	return func(c *cli.Context, s string) error {
		*to = new(T)
		return ParseInto(*to, parse)(c, s)
	}
}

// ParseIntoList parses each value of a flag that can be repeated.
func ParseIntoList[T any](to *[]T, parse func(string) (T, error)) func(*cli.Context, []string) error {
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

// ChoiceParser returns a parser that accepts only the given words. what names the value in the error.
func ChoiceParser(what string, words ...string) func(string) (string, error) {
	return func(s string) (string, error) {
		if !slices.Contains(words, s) {
			return "", bus.E(bus.Invalid, "%s %s is refused: a %s must be %s", what, wording.Quote(s), what, wording.JoinWithOr(words))
		}
		return s, nil
	}
}

// OneOf is like ChoiceParser, but reports any other word as a usage error.
func OneOf(flag string, words ...string) func(string) (string, error) {
	return func(s string) (string, error) {
		if !slices.Contains(words, s) {
			return "", clierr.Usagef("%s must be %s, not %s", flag, wording.JoinWithOr(words), wording.Quote(s))
		}
		return s, nil
	}
}

// StringArg returns a parser that stores an argument unchanged.
func StringArg(to *string) ValueParser { return ParseInto(to, ParseString) }

func ParseString(s string) (string, error) { return s, nil }

// ParseArgs returns a Before hook that parses a command's positional arguments in order, one with each parser. Arguments that
// ArgsUsage shows in brackets are optional. If ArgsUsage ends in "...", the last parser handles all remaining arguments.
func ParseArgs(parsers ...ValueParser) cli.BeforeFunc {
	return func(c *cli.Context) error {
		usage := strings.Fields(c.Command.ArgsUsage)

		// Report the first required argument that is missing.
		if n := c.NArg(); n < len(usage) && !strings.HasPrefix(usage[n], "[") {
			return clierr.MissingError(strings.TrimSuffix(usage[n], "..."))
		}

		for i, s := range c.Args().Slice() {
			if err := parsers[min(i, len(parsers)-1)](c, s); err != nil {
				return err
			}
		}
		return nil
	}
}

// AppendArg returns a parser that appends each parsed argument to *to.
func AppendArg[T any](to *[]T, parse func(string) (T, error)) ValueParser {
	return func(_ *cli.Context, s string) error {
		v, err := parse(s)
		*to = append(*to, v)
		return err
	}
}

// NumberParser returns a parser for a whole number from low to high.
func NumberParser(flag string, low, high int) func(string) (int, error) {
	return func(s string) (int, error) {
		n, err := strconv.Atoi(s)
		if err != nil || n < low || n > high {
			return 0, clierr.Usagef("%s must be a number from %d to %d, not %s", flag, low, high, wording.Quote(s))
		}
		return n, nil
	}
}

// ParseFrom parses --from, the start position in a room.
func (a *App) ParseFrom(s string) (messaging.From, error) {
	return messaging.ParseFrom(s, a.ParsePastTime)
}
