package lint

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/conf"
)

// oddSettings are valid for nats-server, although each seems to start a comment or a text that doesn't end.
var oddSettings = []string{
	"(a: 1\n", "a: b#'\n", "a: -1#'\n", "a: 1.5//'\n", "a: 1.2.3.4#'\n", "a: 2020-01-01T00:00:00Z#'\n", "a: b'\n", `"a\": 1` + "\n",
	"a: [1]\n]\n", "a: 1''\n", "# a\r", "a: 1,,' 2\n", "a:\v\"\n", "a: ['b'/'c']\n", "a: 'b' / ,", "a: 1}", "{{a: 1}\n,'b' 2}", `a: b\"` + "\n",
	"a: (\n'\n) \n)\n", "a {/'b: 1}\n",
}

// includesIn returns the paths that lexConf finds in text.
func includesIn(text string) (paths []string) {
	for token := range lexConf(text) {
		if token.kind == lexemeInclude {
			paths = append(paths, token.text)
		}
	}
	return paths
}

func TestLexerFindsEveryInclude(t *testing.T) {
	for _, before := range oddSettings {
		if _, err := conf.Parse(before); err != nil {
			t.Errorf("nats-server rejects %q: %v", before, err)
		}
		for _, include := range []string{"include x", "INCLUDE 'x'", "\u0130nclude \"x\"", "b { /include x }"} {
			if got := includesIn(before + include); !slices.Equal(got, []string{"x"}) {
				t.Errorf("%q includes %q", before+include, got)
			}
		}
	}
}

// The server's parser reaches an include after a text only if lexConf does too, and the reverse if the text is valid.
func FuzzLexerAgreesWithTheServer(f *testing.F) {
	for _, text := range oddSettings {
		f.Add(text)
	}
	f.Add("a { b: [1kb, -2m, 'c', \"d\\\"\", {e = f}] } # g\n")

	f.Fuzz(func(t *testing.T, before string) {
		if strings.Contains(strings.ToLower(before), "include") || strings.Contains(before, "\x00") {
			t.Skip("the parser could open any file, or scanFile rejects the text")
		}

		missing := filepath.Join("testdata", "missing")
		text := before + "include " + missing + "\n"
		isFound := slices.Contains(includesIn(text), missing)

		defer func() { _ = recover() }() // the server's parser panics on some unbalanced brackets
		_, err := conf.ParseWithChecks(text)
		isOpened := strings.HasPrefix(fmt.Sprint(err), "error parsing include file")
		if (isOpened && !isFound) || (err == nil && isFound) {
			t.Errorf("%q: the lexer finds the include: %v; the server's parser returns: %v", text, isFound, err)
		}
	})
}
