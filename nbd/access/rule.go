package access

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/strictjson"
)

// Rule lets a client use volumes.
type Rule struct {
	Client string
	// Volume is the name of a volume, or of a directory, which ends with a slash. "/" stands for all volumes.
	Volume   string
	ReadOnly bool
	// Create lets a mirror create a volume of that name, once. Until then the rule grants no access, and afterwards it
	// applies to the new volume.
	Create bool
	// Removed is set by List if the volume is in the recycle bin, or gone.
	Removed bool

	// If bound, the rule is for the volume with this id, whatever its name is. With the id 0, it is for none.
	id       backend.VolumeID
	bound    bool
	verbatim bool // see NewVerbatim
}

func (r Rule) isDir() bool { return strings.HasSuffix(r.Volume, "/") }

// isUnbound says that the rule names a volume, and is not bound yet.
func (r Rule) isUnbound() bool { return !r.bound && !r.Create && !r.isDir() }

// covers says whether the name in the rule is that of a volume, of a snapshot's volume, or of a directory above them.
func (r Rule) covers(volume string) bool {
	volume = strings.TrimPrefix(volume, "/")
	if !r.verbatim {
		volume, _, _ = strings.Cut(volume, "@")
	}
	dir, isDir := strings.CutSuffix(r.Volume, "/")
	if !isDir {
		return volume == r.Volume
	}
	return dir == "" || strings.HasPrefix(volume, dir+"/")
}

const (
	maxClient = 128
	maxVolume = 255
	// fewerRules is the advice for a client whose record is full.
	fewerRules = "put volumes into a directory, and allow that"
)

// check validates the rule, and returns it in the form in which it is stored. It returns backend.ErrInvalid for a bad
// one.
func (r Rule) check() (Rule, error) {
	if r.Volume != "/" {
		r.Volume = strings.TrimPrefix(r.Volume, "/")
	}
	for what, text := range map[string]string{"client": r.Client, "volume": r.Volume} {
		unfit := func(c rune) bool {
			if what == "client" {
				return !unicode.IsPrint(c)
			}
			return !r.verbatim && (unicode.IsSpace(c) || !unicode.IsPrint(c))
		}
		if text == "" || len(text) > map[string]int{"client": maxClient, "volume": maxVolume}[what] || !utf8.ValidString(text) || strings.ContainsFunc(text, unfit) {
			return r, fmt.Errorf("%w: %s %q: give a printable name, and for a volume one without spaces", backend.ErrInvalid, what, text)
		}
	}
	if strings.Contains(r.Volume, "@") && !r.verbatim {
		return r, fmt.Errorf("%w: %q: who may use a volume may read its snapshots: name the volume", backend.ErrInvalid, r.Volume)
	}
	if r.Create && (r.ReadOnly || r.isDir()) {
		return r, fmt.Errorf("%w: a mirror writes the volume that it creates: with --create, name one volume, and leave out --read-only", backend.ErrInvalid)
	}
	if strings.Contains(r.Client, "/") {
		return r, fmt.Errorf("%w: client %q: there are no slashes in the name of a client", backend.ErrInvalid, r.Client)
	}
	return r, nil
}

// Each client has a record with its rules.
const (
	keyPrefix    = "nbd/client/"
	storedFormat = 1
)

// keyOf writes a space, which no key may have, as a slash, which no client's name may have.
func keyOf(prefix, client string) string { return prefix + strings.ReplaceAll(client, " ", "/") }

func clientOf(prefix, key string) string {
	return strings.ReplaceAll(strings.TrimPrefix(key, prefix), "/", " ")
}

type storedRules struct {
	Format int          `json:"format"`
	Rules  []storedRule `json:"rules"`
}

type storedRule struct {
	Volume   string `json:"volume"`
	ReadOnly bool   `json:"read_only,omitempty"`
}

func encode(rules []Rule) ([]byte, error) {
	s := storedRules{Format: storedFormat, Rules: make([]storedRule, len(rules))}
	for i, r := range rules {
		s.Rules[i] = storedRule{Volume: r.Volume, ReadOnly: r.ReadOnly}
	}
	data, err := json.Marshal(s)
	if len(data) > backend.MaxRecordData {
		return nil, fmt.Errorf("%w: %d rules for a client take more than %d bytes: %s", backend.ErrInvalid, len(rules), backend.MaxRecordData, fewerRules)
	}
	return data, err
}

// decode refuses a record with unknown fields, because they may restrict a rule.
func decode(record backend.Record, verbatim bool) ([]Rule, error) {
	client := clientOf(keyPrefix, record.Key)
	var s storedRules
	if err := strictjson.Decode(record.Data, &s); err != nil || s.Format != storedFormat {
		return nil, fmt.Errorf("%w: record %q is damaged, or of a newer program (format %d)", backend.ErrIO, record.Key, s.Format)
	}
	rules, seen := make([]Rule, len(s.Rules)), map[string]bool{}
	for i, one := range s.Rules {
		r := Rule{Client: client, Volume: one.Volume, ReadOnly: one.ReadOnly, verbatim: verbatim}
		if checked, err := r.check(); err != nil || checked != r || seen[r.Volume] {
			return nil, fmt.Errorf("%w: record %q has a rule for %q", backend.ErrIO, record.Key, one.Volume)
		}
		rules[i], seen[r.Volume] = r, true
	}
	return rules, nil
}

// with returns the rules with r in place of the one for the same volume.
func with(rules []Rule, r Rule) []Rule {
	rules = without(rules, r.Volume)
	i, _ := slices.BinarySearchFunc(rules, r.Volume, func(a Rule, volume string) int { return strings.Compare(a.Volume, volume) })
	return slices.Insert(rules, i, r)
}

func without(rules []Rule, volume string) []Rule {
	return slices.DeleteFunc(slices.Clone(rules), func(r Rule) bool { return r.Volume == volume })
}
