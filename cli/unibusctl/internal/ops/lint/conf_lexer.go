package lint

import (
	"iter"
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"
)

// This file splits a configuration into tokens exactly as nats-server does, whose own lexer isn't exported. Any
// difference would let a file hide an include or a huge list from the limits, so the server's oddities are copied too.
// FuzzLexerAgreesWithTheServer compares the two. Where the server reports a syntax error, this lexer just continues.

type lexemeKind int

const (
	lexemeKey lexemeKind = iota
	lexemeValue
	lexemeInclude
	lexemeOpen
	lexemeClose
	lexemeComment
)

// lexeme is one token of a configuration file.
type lexeme struct {
	kind       lexemeKind
	text       string // a value keeps its quotes, but a key or an included path doesn't
	offset     int
	isUnclosed bool // the file ends inside its quotes or parentheses
}

// container is the kind of brackets that surround a token.
type container int

const (
	inFile    container = iota // no brackets
	inWrapper                  // braces without a key around top-level settings, as in JSON
	inBlock
	inList
)

const (
	blanks      = " \t"
	newlines    = "\r\n"
	bareEndings = blanks + newlines + ";,]}'"
)

// confLexer holds the state of lexConf.
type confLexer struct {
	text    string
	offset  int
	outer   []container // the containers around current
	current container
	pending []lexeme // read, but not yet yielded
}

// lexConf returns the tokens of one configuration file.
func lexConf(text string) iter.Seq[lexeme] {
	return func(yield func(lexeme) bool) {
		l := &confLexer{text: text}
		for l.skipSpace(); l.rest() != ""; l.skipSpace() {
			l.readEntry()
			for _, token := range l.pending {
				if !yield(token) {
					return
				}
			}
			l.pending = l.pending[:0]
		}
	}
}

func (l *confLexer) rest() string          { return l.text[l.offset:] }
func (l *confLexer) isAt(text string) bool { return strings.HasPrefix(l.rest(), text) }

func (l *confLexer) skipSpace() {
	l.offset = len(l.text) - len(strings.TrimLeftFunc(l.rest(), unicode.IsSpace))
}

func (l *confLexer) skipAll(chars string) {
	l.offset = len(l.text) - len(strings.TrimLeft(l.rest(), chars))
}

// skipOne skips the next character if it is one of chars.
func (l *confLexer) skipOne(chars string) {
	if l.rest() != "" && strings.IndexByte(chars, l.text[l.offset]) >= 0 {
		l.offset++
	}
}

// lengthUntil returns the number of bytes before the next of chars, or before the end of the file.
func (l *confLexer) lengthUntil(chars string) int {
	if n := strings.IndexAny(l.rest(), chars); n >= 0 {
		return n
	}
	return len(l.rest())
}

// take makes a token of the next length bytes.
func (l *confLexer) take(kind lexemeKind, length int) {
	l.pending = append(l.pending, lexeme{kind: kind, text: l.rest()[:length], offset: l.offset})
	l.offset += length
}

// takeUnclosed makes a token of the rest of the file.
func (l *confLexer) takeUnclosed(kind lexemeKind) {
	l.take(kind, len(l.rest()))
	l.pending[len(l.pending)-1].isUnclosed = true
}

// readEntry reads a comment, a bracket, a list item, an include, or a key and the start of its value.
func (l *confLexer) readEntry() {
	switch {
	case l.isAt("#"), l.isAt("//"):
		l.take(lexemeComment, l.lengthUntil(newlines))
	case l.current == inList && l.isAt("]"), (l.current == inBlock || l.current == inWrapper) && l.isAt("}"):
		l.close()
	case l.current == inList:
		l.readValue()
	case l.current != inBlock && l.isAt("{"):
		l.open(inWrapper)
	case l.isAt(`"`), l.isAt("'"):
		l.readQuotedName(lexemeKey)
		l.readAfterKey()
	default:
		l.readBareKey()
	}
}

func (l *confLexer) open(inner container) {
	l.take(lexemeOpen, 1)
	l.outer = append(l.outer, l.current)
	l.current = inner
}

func (l *confLexer) close() {
	l.take(lexemeClose, 1)
	closed := l.current
	l.current = l.outer[len(l.outer)-1]
	l.outer = l.outer[:len(l.outer)-1]

	switch {
	case closed != inWrapper:
		l.skipSeparator(blanks)
	case l.current == inWrapper:
		l.skipSeparator(blanks + newlines)
	}
}

// readQuotedName reads a key or a path in quotes. These have no escapes.
func (l *confLexer) readQuotedName(kind lexemeKind) {
	quote := l.rest()[:1]
	l.offset++
	length := strings.Index(l.rest(), quote)
	if length < 0 {
		l.takeUnclosed(lexemeKey) // the server includes nothing
		return
	}
	l.take(kind, length)
	l.offset++
}

// readBareKey reads a key without quotes and the start of its value, or else an include.
func (l *confLexer) readBareKey() {
	l.skipOne("/") // the server drops it

	// The first character can be anything.
	_, length := utf8.DecodeRuneInString(l.rest())
	n := strings.IndexFunc(l.rest()[length:], func(r rune) bool { return unicode.IsSpace(r) || r == '=' || r == ':' })
	if n < 0 {
		l.take(lexemeKey, len(l.rest()))
		return
	}
	length += n

	ending := l.rest()[length]
	if key := strings.ToLower(l.rest()[:length]); key == "include" && ending != '=' && ending != ':' {
		l.offset += length
		l.readIncludedPath()
		return
	}
	l.take(lexemeKey, length)
	l.readAfterKey()
}

func (l *confLexer) readIncludedPath() {
	l.skipAll(blanks)
	if l.isAt(`"`) || l.isAt("'") {
		l.readQuotedName(lexemeInclude)
	} else if length := l.lengthUntil(blanks + newlines + ";}'"); length > 0 {
		l.take(lexemeInclude, length)
		l.skipOne("'")
	}
	l.skipSeparator(blanks)
}

func (l *confLexer) readAfterKey() {
	l.skipSpace()
	l.skipOne("=:")
	l.skipAll(blanks)
	if l.current == inBlock {
		l.skipSpace()
	}
	if l.rest() != "" {
		l.readValue()
	}
}

// readValue reads a value, or the bracket that starts one.
func (l *confLexer) readValue() {
	switch l.text[l.offset] {
	case '[':
		l.open(inList)
		return
	case '{':
		l.open(inBlock)
		return
	case '\'':
		l.takeValueThrough(strings.IndexByte(l.rest()[1:], '\'') + 1)
	case '"':
		l.takeValueThrough(indexUnescaped(l.rest()[1:], `"`) + 1)
	case '(': // ends with a parenthesis on a line of its own
		end := strings.Index(l.rest(), "\n)\n")
		if end < 0 && strings.HasSuffix(l.rest(), "\n)") {
			end = len(l.rest()) - 2
		}
		l.takeValueThrough(end + 1)
	default:
		l.take(lexemeValue, bareValueLength(l.rest()))
	}
	l.skipSeparator(blanks)
}

// takeValueThrough makes a token of the value whose closing character is at the index last. 0 means that it has none.
func (l *confLexer) takeValueThrough(last int) {
	if last == 0 {
		l.takeUnclosed(lexemeValue)
		return
	}
	l.take(lexemeValue, last+1)
}

var (
	// selfEndingPattern matches the numbers, IP addresses and dates that end at any character that they can't contain.
	selfEndingPattern = regexp.MustCompile(strings.ReplaceAll(
		`^(?:(-?\d+\.\d+(?:\.[\d.:-]*)?|\d+-\d\d-\d\dT\d\d:\d\d:\d\dZ)|(-\d+)(?:[^\dkKmMgGtTpPeE]|$))`, `\d`, `\p{Nd}`))

	// digitsPrefixPattern matches digits and a character that loses its meaning after them: [1] is an unclosed list.
	digitsPrefixPattern = regexp.MustCompile(`^\p{Nd}+[\]'\\]`)
)

// bareValueLength returns the length of the value without quotes at the start of text.
func bareValueLength(text string) int {
	start := 0
	if first, _ := utf8.DecodeRuneInString(text); first == '-' || unicode.IsDigit(first) {
		if m := selfEndingPattern.FindStringSubmatch(text); m != nil {
			return len(m[1]) + len(m[2]) // one of them is empty
		}
		start = len(digitsPrefixPattern.FindString(text))
	}

	n := indexUnescaped(text[start:], bareEndings)
	switch {
	case n < 0:
		return len(text)
	case text[start+n] == '\'':
		return start + n + 1
	}
	return start + n
}

// indexUnescaped returns the index of the first of chars in text that no backslash escapes, or -1.
func indexUnescaped(text, chars string) int {
	for i := 0; i < len(text); i++ {
		if text[i] == '\\' {
			i++
		} else if strings.IndexByte(chars, text[i]) >= 0 {
			return i
		}
	}
	return -1
}

// skipSeparator skips what follows a value: any of the characters in space, and then a comma or the like.
func (l *confLexer) skipSeparator(space string) {
	// The server takes a single slash as a comma in a list, and elsewhere as a space.
	for l.skipAll(space); l.isAt("/") && !l.isAt("//"); l.skipAll(space) {
		l.offset++
		if l.current == inList {
			return
		}
	}

	if l.current == inFile || l.current == inList {
		l.skipOne(",;}")
	} else {
		l.skipOne(",;")
	}
}
