package term

import (
	"fmt"
	"os"

	"golang.org/x/term"
)

// CanAsk reports whether the user can be prompted for input that --yes can't supply, such as a passphrase.
func (c *Console) CanAsk() bool { return !c.NoInput && isTerminal(c.In) }

// ReadPassphrase prints prompt and reads a line from the terminal without echoing it. Call it only if [Console.CanAsk]
// is true.
func (c *Console) ReadPassphrase(prompt string) (string, error) {
	fd := int(c.In.(*os.File).Fd())
	state, err := term.GetState(fd)
	if err != nil {
		return "", fmt.Errorf("cannot read the passphrase: %w", err)
	}
	defer term.Restore(fd, state) //nolint:errcheck // an interrupted read is abandoned, and would leave the echo off

	if err := c.Err.print(prompt + ": "); err != nil {
		return "", err
	}
	defer c.printStderr("") // end the prompt's line, because Enter isn't echoed

	var line []byte
	_, err = runInterruptible(c.Interrupted, 0 /* gracePeriod */, func() (n int, err error) {
		line, err = term.ReadPassword(fd)
		return len(line), err
	})
	if err != nil {
		return "", fmt.Errorf("cannot read the passphrase: %w", err)
	}
	return string(line), nil
}
