package e2e

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	bolt "go.etcd.io/bbolt"
)

// versions has "FORMAT VERSION" for all that was found. It is filled without the decoders of the
// program, by what the released formats are.
type versions map[string]bool

func (v versions) note(format string, version any) { v[fmt.Sprint(format, " ", version)] = true }

// addRelease notes the versions in the stores of a release, after those of all earlier ones. It checks that these are the
// versions that docs/reference/formats.md ascribes to those releases.
func (v versions) addRelease(t *testing.T, release int, dir string) {
	page, err := os.ReadFile(filepath.Join(root, "docs/reference/formats.md"))
	must(t, err)
	listed := versions{}
	for _, row := range regexp.MustCompile(`(?m)^\| ([^|]+) \| (\d+) \| 0\.(\d+)\.0 \|`).FindAllStringSubmatch(string(page), -1) {
		since, _ := strconv.Atoi(row[3])
		if since <= release {
			listed.note(row[1], row[2])
		}
	}
	err = filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		return v.scanFile(path)
	})
	must(t, err)
	if !maps.Equal(v, listed) {
		t.Errorf("up to release %d, the data lack %q, and the page lacks %q", release, listed.without(v), v.without(listed))
	}
}

func (v versions) without(other versions) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(v)), func(version string) bool { return other[version] })
}

func (v versions) scanFile(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, 1<<20)) // the logs are shorter, but for their holes
	if err != nil {
		return err
	}
	le, name := binary.LittleEndian, filepath.Base(path)
	switch has := func(magic string) bool { return bytes.HasPrefix(data, []byte(magic)) }; {
	case has("CurveChk"):
		v.note("chunk file", le.Uint32(data[8:]))
	case has("CurveMan"):
		v.note("chunk manifest", le.Uint64(data[8:]))
	case has("curve-nbd backup"):
		v.note("MDS backup", binary.BigEndian.Uint32(data[16:]))
	case has("CurveRSn"):
		v.note("raft snapshot file", le.Uint32(data[8:]))
		state := data[48+le.Uint32(data[40:]):]
		v.note("copyset state", state[0])
		if ages := state[le.Uint32(data[44:])+4:]; bytes.HasPrefix(ages, []byte("CurveAgs")) {
			v.note("chunk ages", le.Uint32(ages[8:]))
			if changed := ages[16+le.Uint32(ages[12:])+4:]; bytes.HasPrefix(changed, []byte("CurveChg")) {
				v.note("changed blocks", le.Uint32(changed[8:]))
			}
		}
	case has("CNBDRLOG"):
		v.note("raft log", le.Uint32(data[8:]))
		v.scanLog(data, strings.HasPrefix(filepath.Base(filepath.Dir(filepath.Dir(path))), "mds"))
	case name == "meta.db":
		return v.scanMetadata(path)
	case name == "curve-nbd.json":
		v.scanJSON("data directory", data)
	case name == "cluster.json":
		v.scanJSON("cluster.json", data)
	case name == "curve-backup.json" && bytes.Contains(data, []byte("AES")):
		v.scanJSON("encrypted backups", data)
	case name == "curve-backup.json":
		v.scanJSON("plain backups", data)
	case strings.HasPrefix(name, "gateway-"):
		v.scanJSON("name of a gateway", data)
	case strings.HasPrefix(name, "identity."):
		v.scanJSON("chunkserver directory", data)
	}
	return nil
}

// scanJSON reads the version from the first JSON object in data.
func (v versions) scanJSON(format string, data []byte) {
	var head struct {
		Format, Version int
		V               int
		Import          int `json:"import_format"`
	}
	if json.NewDecoder(bytes.NewReader(data[max(0, bytes.IndexByte(data, '{')):])).Decode(&head) == nil {
		v.note(format, max(head.Format, head.Version, head.V, head.Import))
	}
}

// scanLog follows the batches of a segment, and reads the first byte of each command.
func (v versions) scanLog(segment []byte, ofMDS bool) {
	const firstBatch, batchHead, recordHead, sector, entry, command = 8192, 52, 56, 512, 1, 0
	le, format := binary.LittleEndian, map[bool]string{false: "raft command", true: "metadata changes"}[ofMDS]
	for rest := segment[firstBatch:]; bytes.HasPrefix(rest, []byte("CRBL")); {
		end := batchHead + int(le.Uint32(rest[40:]))
		for records := rest[batchHead:end]; len(records) > 0; records = records[le.Uint32(records[4:]):] {
			if records[8] == entry && records[9] == command {
				v.note(format, records[recordHead+le.Uint32(records[48:])])
			}
		}
		rest = rest[(end+sector-1)/sector*sector:]
	}
}

func (v versions) scanMetadata(path string) error {
	byFirstByte := map[string]string{
		"mformat": "metadata layout", "n": "name record", "v": "volume record", "s": "segment record", "p": "snapshot record",
		"q": "request record", "d": "server record", "k": "copyset record", "g": "member record", "f": "front end record",
		"mrestored": "restore record", "mhistory": "history record", "mwriters": "writers record", "morders": "orders record",
		"mversion": "cluster version", "o": "pool record", "x": "spare record",
		"y": "copy record", "i": "standing record", "mreplicas": "replica goals",
	}
	byJSON := map[string]string{
		"fiscsi/target/": "iSCSI target", "fnbd/client/": "NBD access rules", "ftask/": "task", "fschedule/": "schedule",
		"fevents/": "events", "fmonitor/usage": "capacity history", "fiscsi/nvme-subsystem/": "NVMe subsystem",
		"fvhost/": "vhost-user socket", "fbackup/source/": "source of a lazy import", "fgateway-name/": "claim of a gateway's name",
		"fhealth/server/": "site and certificate of a server", "fhealth/mutes": "mutes", "fmonitor/problems/": "open problems",
		"fmirror/": "mirror", "fwriter/": "writer of a volume", "fnbd/binding/": "volumes of NBD access rules",
	}
	db, err := bolt.Open(path, 0o600, &bolt.Options{ReadOnly: true})
	if err != nil {
		return err
	}
	defer db.Close()
	return db.View(func(tx *bolt.Tx) error {
		return tx.Bucket([]byte("mds")).ForEach(func(key, value []byte) error {
			const checksum, recordHead = 4, 9
			for prefix, format := range byFirstByte {
				if bytes.HasPrefix(key, []byte(prefix)) {
					v.note(format, value[checksum])
				}
			}
			for prefix, format := range byJSON {
				if bytes.HasPrefix(key, []byte(prefix)) {
					v.scanJSON(format, value[checksum+recordHead:])
				}
			}
			return nil
		})
	})
}
