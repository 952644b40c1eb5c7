package storecheck

import (
	"bytes"
	"fmt"
	"os"
	"slices"
	"testing"
)

// The server must find no compressed block where it cuts or appends, and must not have to compress the one that it cuts.
func TestCheckProtectsCompressedBlocks(t *testing.T) {
	const s2 = `,"compression":"s2"`
	for name, c := range map[string]struct {
		config         string
		isSingle       bool
		snapshot       uint64
		change         func(*fixture)
		wantCompressed []int
		wantBlocks     []int
	}{
		"a clean stop":                   {s2, false, 30, nil, []int{1, 2}, []int{1, 2, 3}},
		"the replay cuts an older block": {s2, false, 15, nil, []int{1}, []int{1, 2, 3}},
		"it cuts at the end of a block":  {s2, false, 20, nil, []int{1}, []int{1, 2, 3}},
		"it cuts the last block":         {s2, false, 25, nil, []int{1, 2}, []int{1, 2, 3, 4}},
		"only the index is ahead":        {s2, false, 20, func(f *fixture) { f.write(f.stream("msgs/3.blk"), nil) }, []int{1}, []int{1, 2, 3, 4}},
		"compression was switched off":   {"", false, 15, nil, []int{1}, []int{1, 2, 3}},
		"no compression, the last block": {"", false, 25, nil, []int{1, 2}, []int{1, 2, 3}},
		"one replica":                    {s2, true, 0, nil, []int{1, 2}, []int{1, 2, 3}},
		"one replica, an empty new block": {
			s2, true, 0, func(f *fixture) { f.compress(3); f.write(f.stream("msgs/4.blk"), nil) }, []int{1, 2}, []int{1, 2, 3, 4},
		},
	} {
		t.Run(name, func(t *testing.T) {
			var f *fixture
			if c.isSingle {
				f = newSingleFixture(t, c.config)
			} else {
				f = newAccountFixture(t, c.config)
				f.snapshot(30, 1, c.snapshot)
			}
			f.compress(1)
			f.compress(2)
			if c.change != nil {
				c.change(f)
			}
			messages, highest := f.accountBlocks()
			for range 2 { // after the stop, and before the start
				if n := f.check(); n != (DamageNotice{}) {
					t.Fatalf("%+v", n)
				}
			}
			blocks, err := listBlocks(f.stream("msgs"))
			f.must(err)
			compressed := slices.DeleteFunc(slices.Clone(blocks), func(index int) bool {
				data, _ := os.ReadFile(f.stream(fmt.Sprintf("msgs/%d.blk", index)))
				return !bytes.HasPrefix(data, []byte(compressedMagic))
			})
			if !slices.Equal(blocks, c.wantBlocks) || !slices.Equal(compressed, c.wantCompressed) {
				t.Errorf("of the blocks %v, %v are compressed; want %v and %v", blocks, compressed, c.wantBlocks, c.wantCompressed)
			}
			if after, highestAfter := f.accountBlocks(); !slices.Equal(after, messages) || highestAfter != highest {
				t.Errorf("the blocks have %v and end at %d; they had %v and ended at %d", after, highestAfter, messages, highest)
			}
		})
	}
}

// accountBlocks is blocks for a stream that may be compressed.
func (f *fixture) accountBlocks() (messages []uint64, highest uint64) {
	f.t.Helper()
	blocks, _, err := blockReader{
		dir: f.stream("msgs"), name: testStream, shouldReread: rereadAll, decompresses: true,
		visit: func(_ *block, r *record) { messages = append(messages, r.seq) },
	}.update(nil)
	f.must(err)
	return messages, highestSeq(blocks)
}
