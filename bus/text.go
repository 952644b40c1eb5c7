package bus

import (
	"fmt"
	"iter"
	"strings"
	"unicode"
	"unicode/utf8"

	"golang.org/x/text/unicode/norm"
)

// Characters yields each character of s, and whether it is safe to display unchanged. Terminals, the web UI, names and
// descriptions all use this one rule.
//
// All scripts, spaces, joined letters and emoji sequences are safe. Characters that could forge, move or hide text are
// unsafe, and need a replacement: control characters other than tabs and line feeds, direction marks, invisible
// characters where no script needs them, and bytes that are not UTF-8.
func Characters(s string) iter.Seq2[string, bool] {
	return func(yield func(string, bool) bool) {
		var previous rune // the previous character, or 0 after an unsafe one
		marks := 0        // number of combining marks on the current letter
		for len(s) > 0 {
			r, size := utf8.DecodeRuneInString(s)
			isSafe := r == '\n' || r == '\t' || (' ' <= r && r <= '~')

			if unicode.Is(unicode.Mn, r) {
				marks++
			} else {
				marks = 0
			}

			if r >= utf8.RuneSelf {
				// A flag that is spelled with invisible tag characters counts as one character.
				if flagSize := subdivisionFlagLen(s); flagSize > 0 {
					size = flagSize
				}
				next, nextSize := utf8.DecodeRuneInString(s[size:])
				if nextSize < 2 && next == utf8.RuneError { // the end of s, or an invalid byte
					next = 0
				}
				isUTF8 := r != utf8.RuneError || size > 1
				isSafe = marks <= maxMarks && isUTF8 && isDisplayable(previous, r, next)
			}

			if !yield(s[:size], isSafe) {
				return
			}

			previous = r
			if !isSafe {
				previous = 0
			}
			s = s[size:]
		}
	}
}

// maxMarks limits the combining marks on one letter, because more would cover the lines above. Tibetan needs the most.
const maxMarks = 8

// isDisplayable reports whether the non-ASCII character r is safe to display between the characters before and after.
// Variation selectors and joiners are invisible, so they are accepted only where they serve a purpose.
func isDisplayable(before, r, after rune) bool {
	switch {
	case unicode.In(r, unicode.Cc, unicode.Zl, unicode.Zp, unicode.Noncharacter_Code_Point):
		return false
	case unicode.Is(unicode.Variation_Selector, r): // chooses between two forms of the character before
		return hasVariants(before)
	case unicode.Is(joiners, r):
		joinsLetters := unicode.In(before, joiningScripts...) || unicode.In(after, joiningScripts...)
		joinsEmoji := r == zeroWidthJoiner && isEmojiPart(before) && isEmojiPart(after)
		return !isInvisible(before) && !isInvisible(after) && (joinsLetters || joinsEmoji)
	}
	return !isInvisible(r)
}

// hasVariants reports whether a variation selector may follow r. Latin, Greek and Cyrillic letters have no variants.
func hasVariants(r rune) bool {
	if r < utf8.RuneSelf {
		return ('0' <= r && r <= '9') || r == '#' || r == '*'
	}
	return !unicode.In(r, unicode.Latin, unicode.Greek, unicode.Cyrillic, unicode.Zs, unicode.Variation_Selector) &&
		!isInvisible(r)
}

// isInvisible reports whether r has no glyph, including code points that Unicode reserves as invisible.
func isInvisible(r rune) bool {
	return unicode.In(r, unicode.Cf, unicode.Other_Default_Ignorable_Code_Point) &&
		!unicode.Is(unicode.Prepended_Concatenation_Mark, r)
}

const zeroWidthJoiner = '\u200d'

// joiners contains the invisible characters that join or separate letters, or mark the end of a word.
var joiners = &unicode.RangeTable{R16: []unicode.Range16{
	{Lo: 0x180e, Hi: 0x180e, Stride: 1},
	{Lo: 0x200b, Hi: 0x200d, Stride: 1},
}}

// joiningScripts lists the scripts whose text needs invisible characters such as the zero-width joiner.
var joiningScripts = []*unicode.RangeTable{
	unicode.Arabic, unicode.Syriac, unicode.Nko, unicode.Mandaic, unicode.Mongolian, unicode.Adlam,
	unicode.Devanagari, unicode.Bengali, unicode.Gurmukhi, unicode.Gujarati, unicode.Oriya, unicode.Tamil, unicode.Telugu, unicode.Kannada,
	unicode.Malayalam, unicode.Sinhala, unicode.Thai, unicode.Lao, unicode.Tibetan, unicode.Myanmar, unicode.Khmer, unicode.Javanese, unicode.Balinese,
}

// isEmojiPart reports whether r can be part of an emoji sequence, including the final variation selector.
func isEmojiPart(r rune) bool {
	isSymbol := r >= utf8.RuneSelf && unicode.IsSymbol(r)
	inEmojiBlocks := 0x1f000 <= r && r <= 0x1faff
	return isSymbol || inEmojiBlocks || r == '\ufe0f'
}

// subdivisionFlagLen returns the length in bytes of the flag emoji of England, Scotland or Wales at the start of s, or
// 0 if there is none. These flags use invisible tag characters, which are allowed nowhere else.
func subdivisionFlagLen(s string) int {
	// A flag is a black flag emoji, then the region's code in tag characters (ASCII + 0xe0000), then a cancel tag.
	if rest, ok := strings.CutPrefix(s, "\U0001f3f4"); ok {
		for _, region := range []string{"gbeng", "gbsct", "gbwls"} {
			tags := strings.Map(func(r rune) rune { return 0xe0000 + r }, region) + "\U000e007f"
			if strings.HasPrefix(rest, tags) {
				return len("\U0001f3f4") + len(tags)
			}
		}
	}
	return 0
}

// Truncate truncates s to at most limit bytes, without splitting a UTF-8 sequence.
func Truncate(s string, limit int) string {
	if len(s) <= limit {
		return s
	}
	for limit = max(0, limit); limit > 0 && !utf8.RuneStart(s[limit]); limit-- {
	}
	return s[:limit]
}

// firstUnprintable returns the first character of s that is not allowed in a single line of text, and its position,
// counted from 1. It returns "" and 0 if there is none.
func firstUnprintable(s string) (character string, position int) {
	for c, isSafe := range Characters(s) {
		position++
		if !isSafe || c == "\n" || c == "\t" {
			return c, position
		}
	}
	return "", 0
}

// isPrintableLine reports whether s is one line of characters that are safe to display.
func isPrintableLine(s string) bool { _, n := firstUnprintable(s); return n == 0 }

// describeChar describes a possibly invisible character for an error message.
func describeChar(c string) string {
	r, n := utf8.DecodeRuneInString(c)
	switch {
	case c == "\n" || c == "\r":
		return "a line break"
	case c == "\t":
		return "a tab"
	case r == utf8.RuneError && n == 1:
		return fmt.Sprintf("the byte %#02x, which is not UTF-8", c[0])
	case unicode.Is(unicode.Cc, r):
		return fmt.Sprintf("the control character %U", r)
	case isInvisible(r):
		return fmt.Sprintf("%U, which is invisible", r)
	}
	return fmt.Sprintf("%U", r)
}

// MaxDescription is the longest description of a room, in characters.
const MaxDescription = 200

// ParseDescription accepts one line of text in any script.
// The error never repeats the text, which may be a secret that was pasted by mistake.
func ParseDescription(s string) (string, error) {
	if bad, n := firstUnprintable(s); n > 0 {
		return "", E(Invalid, "a description must be one line of text, and character %d of this one is %s", n, describeChar(bad))
	}
	if n := utf8.RuneCountInString(s); n > MaxDescription {
		return "", E(Invalid, "a description may have at most %d characters, and this one has %d", MaxDescription, n)
	}
	return s, nil
}

// isAlphanumericOr reports whether s has only ASCII letters and digits, and characters from others.
func isAlphanumericOr(s, others string) bool {
	for i := range len(s) {
		if c := s[i]; !isLower(c) && !isUpper(c) && !isDigit(c) && strings.IndexByte(others, c) < 0 {
			return false
		}
	}
	return true
}

func isLower(c byte) bool { return 'a' <= c && c <= 'z' }
func isUpper(c byte) bool { return 'A' <= c && c <= 'Z' }
func isDigit(c byte) bool { return '0' <= c && c <= '9' }

// transliterations maps letters that are not allowed in names to ASCII. It covers the letters for which dropping an accent
// is not enough.
var transliterations = strings.NewReplacer(
	"a\u0308", "ae", "o\u0308", "oe", "u\u0308", "ue", "A\u0308", "Ae", "O\u0308", "Oe", "U\u0308", "Ue",
	"\u00df", "ss", "\u00e6", "ae", "\u00f8", "o", "\u0153", "oe", "\u0142", "l",
)

// suggestName derives a valid name of at most limit bytes from a rejected one, for use in an error message. It converts
// letters to ASCII, and replaces other invalid characters with dashes. It returns "" if the input is far too long,
// looks like a secret, or can't be made valid.
func suggestName(rejected string, limit int, isValid func(string) bool) string {
	if len(rejected) > 4*limit || resemblesSecret(rejected) {
		return ""
	}

	// NFD splits accented letters into a letter and a combining mark. Each character is tested between two letters,
	// because names have stricter rules for their first character.
	var b strings.Builder
	for _, c := range transliterations.Replace(norm.NFD.String(rejected)) {
		if !isValid("a" + string(c) + "a") {
			c = unicode.ToLower(c)
		}
		switch {
		case unicode.Is(unicode.Mn, c): // drop accents
		case c < 128 && isValid("a"+string(c)+"a"):
			b.WriteRune(c)
		case !strings.HasSuffix(b.String(), "-"):
			b.WriteByte('-')
		}
	}

	suggestion := strings.Trim(b.String(), "- .")
	suggestion = strings.TrimRight(suggestion[:min(len(suggestion), limit)], "- .")
	if !isValid(suggestion) {
		return ""
	}
	return suggestion
}

// suggestionSuffix returns a suffix for an error message that suggests the name s. It returns "" if s is empty.
func suggestionSuffix(s string) string {
	if s == "" {
		return ""
	}
	return fmt.Sprintf("; %s would do", s)
}
