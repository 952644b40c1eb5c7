// Package nkey converts Ed25519 keys and seeds to and from their NATS text form, such as U... and SU....
//
// Package nkeys does the same, but its v1 changed the signatures of those functions. A program has only one version of
// nkeys, and may call it too. So the module bus must compile with both v0 and v1, and may use only what they share.
package nkey

import (
	"bytes"
	"crypto/ed25519"
	"encoding/base32"
	"encoding/binary"
	"errors"

	"github.com/nats-io/nkeys"
)

// An nkey is the base32 of a prefix, the key and a checksum. The prefix has one byte for a public key, and two for a seed.
const checksumSize = 2

var (
	encoding     = base32.StdEncoding.WithPadding(base32.NoPadding)
	errMalformed = errors.New("not a valid nkey of the expected kind")
)

// EncodePublic returns the text form of a public key of the given kind.
func EncodePublic(kind nkeys.PrefixByte, key []byte) string {
	return string(encode([]byte{byte(kind)}, key))
}

// DecodeUser returns the public key in the text form of a user's key. It checks only the encoding.
func DecodeUser(text string) (key []byte, err error) {
	raw, err := decode([]byte(text), 1+ed25519.PublicKeySize)
	if err != nil || raw[0] != byte(nkeys.PrefixByteUser) {
		return nil, errMalformed
	}
	return raw[1:], nil
}

// EncodeSeed returns the text form of the 32-byte seed of a key of the given kind.
func EncodeSeed(kind nkeys.PrefixByte, seed []byte) []byte {
	return encode(seedPrefix(kind), seed)
}

// DecodeSeed returns the kind of key and the 32-byte seed in the text form of a seed.
func DecodeSeed(text []byte) (kind nkeys.PrefixByte, seed []byte, err error) {
	raw, err := decode(text, 2+ed25519.SeedSize)
	if err != nil {
		return 0, nil, err
	}

	for _, kind := range []nkeys.PrefixByte{
		nkeys.PrefixByteUser, nkeys.PrefixByteAccount, nkeys.PrefixByteOperator,
		nkeys.PrefixByteServer, nkeys.PrefixByteCluster, nkeys.PrefixByteCurve,
	} {
		if seed, ok := bytes.CutPrefix(raw, seedPrefix(kind)); ok {
			return kind, seed, nil
		}
	}
	return 0, nil, errMalformed
}

// seedPrefix returns the two bytes whose base32 begins with S and the letter of kind.
func seedPrefix(kind nkeys.PrefixByte) []byte {
	return []byte{byte(nkeys.PrefixByteSeed) | byte(kind)>>5, byte(kind) << 3}
}

func encode(prefix, key []byte) []byte {
	raw := make([]byte, 0, len(prefix)+len(key)+checksumSize)
	defer clear(raw[:cap(raw)]) // key may be a seed

	raw = append(append(raw, prefix...), key...)
	return encoding.AppendEncode(nil, binary.LittleEndian.AppendUint16(raw, checksum(raw)))
}

// decode returns the prefix and key in text, which together must have the given size.
func decode(text []byte, size int) ([]byte, error) {
	if len(text) != encoding.EncodedLen(size+checksumSize) { // the decoder would ignore one extra character
		return nil, errMalformed
	}

	raw, err := encoding.AppendDecode(nil, text)
	if err != nil || len(raw) != size+checksumSize || binary.LittleEndian.Uint16(raw[size:]) != checksum(raw[:size]) {
		return nil, errMalformed
	}
	return raw[:size], nil
}

// checksum returns the CRC-16/XMODEM of data.
func checksum(data []byte) (crc uint16) {
	for _, b := range data {
		x := crc>>8 ^ uint16(b)
		x ^= x >> 4
		crc = crc<<8 ^ x<<12 ^ x<<5 ^ x
	}
	return crc
}
