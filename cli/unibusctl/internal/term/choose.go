package term

import (
	"fmt"
	"slices"
	"strings"

	"unibus.internal/internal/wording"
)

// Choose asks a question whose answers are the given words, and returns the one that the user types in full. It returns
// the last word, which must be the harmless one, for any other answer. Call it only if [Console.CanAsk] is true.
func (c *Console) Choose(question string, words ...string) (string, error) {
	fallback := words[len(words)-1]
	answer, err := c.readAnswer(fmt.Sprintf("%s [%s; default: %s] ", wording.OneLine(question), strings.Join(words, "/"), fallback))
	if err != nil {
		return "", err
	}
	answer = strings.ToLower(answer)
	if slices.Contains(words, answer) {
		return answer, nil
	}
	return fallback, nil
}
