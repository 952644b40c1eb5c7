package term

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
)

// Choose asks a question whose answers are the given words, and returns the one that the user types in full. It returns
// the last word, which must be the harmless one, for any other answer. Call it only if [Console.CanAsk] is true.
func (c *Console) Choose(question string, words ...string) (string, error) {
	fallback := words[len(words)-1]
	if err := c.Err.print(fmt.Sprintf("%s [%s; default: %s] ", OneLine(question), strings.Join(words, "/"), fallback)); err != nil {
		return "", err
	}

	line, err := bufio.NewReader(io.LimitReader(interruptibleReader{c}, 1<<10)).ReadString('\n')
	if errors.Is(err, errInterrupted) {
		c.printStderr("") // end the prompt's line
		return "", err
	}
	if answer := strings.ToLower(strings.TrimSpace(line)); slices.Contains(words, answer) {
		return answer, nil
	}
	return fallback, nil
}
