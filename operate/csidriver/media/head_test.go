package media

import (
	"strings"
	"testing"

	mount "k8s.io/mount-utils"
)

// headWith has texts at offsets, and zeros elsewhere.
func headWith(texts map[int]string) []byte {
	data := make([]byte, maxHead)
	for at, text := range texts {
		copy(data[at:], text)
	}
	return data
}

// release3 is a part of the metadata that cryptsetup 2.6 writes for the options of release 3.
const release3 = `{"keyslots":{"0":{"type":"luks2","key_size":64,"kdf":{"type":"argon2id","time":4,"memory":65536,"cpus":2}}},"tokens":{},` +
	`"segments":{"0":{"type":"crypt","offset":"16777216","size":"dynamic","iv_tweak":"0","encryption":"aes-xts-plain64","sector_size":512}}}`

func TestTheDriversEncryptionIsToldFromAGuests(t *testing.T) {
	for _, c := range []struct {
		data []byte
		want Head
	}{
		{nil, Head{Kind: Zeros}},
		{Reservation(), Head{Kind: Reserved}},
		{headWith(map[int]string{0: luksMagic, 24: "xfs", 208: "curve-nbd-csi"}), Head{Encrypted, XFS}},
		{headWith(map[int]string{0: luksMagic, 24: "block", 208: "curve-nbd-csi"}), Head{Kind: Encrypted}},
		{headWith(map[int]string{0: luksMagic, 4096: release3}), Head{Kind: Encrypted}},
		{headWith(map[int]string{0: luksMagic, 4096: strings.Replace(release3, "65536", "1048576", 1)}), Head{Kind: OtherLUKS}},
		{headWith(map[int]string{1080: "\x53\xef"}), Head{Formatted, Ext4}},
		{[]byte("XFSB"), Head{Formatted, XFS}},
		{headWith(map[int]string{510: "\x55\xaa"}), Head{Kind: Unknown}},
	} {
		if got := ParseHead(c.data); got != c.want {
			t.Errorf("%.40q: got %+v, want %+v", c.data, got, c.want)
		}
	}
}

func FuzzHead(f *testing.F) {
	f.Add(headWith(map[int]string{0: luksMagic, 4096: release3}))
	f.Add(headWith(map[int]string{0: luksMagic, 24: "\x1b[2J", 208: luksSubsystem}))
	f.Fuzz(func(t *testing.T, data []byte) {
		if h := ParseHead(data); h.FileSystem != "" && mkfs[h.FileSystem] == nil {
			t.Errorf("got %+v", h)
		}
	})
}

func TestAMountPropagatesOnlyToPeersAndSlaves(t *testing.T) {
	table := func(kubelet ...string) []mount.MountInfo {
		return []mount.MountInfo{{MountPoint: "/"}, {MountPoint: "/var/lib/kubelet", OptionalFields: kubelet}, {MountPoint: "/var/lib/kube", OptionalFields: []string{"shared:9"}}}
	}
	for what, c := range map[string]struct {
		ours, theirs []mount.MountInfo
		want         bool
	}{
		"private":                   {table(), nil, false},
		"only from the host":        {table("master:1"), table("shared:1"), false},
		"shared with who knows":     {table("shared:1"), nil, true},
		"shared with the caller":    {table("shared:1"), table("shared:1"), true},
		"the caller is a slave":     {table("shared:1"), table("master:1"), true},
		"shared with somebody else": {table("shared:1"), table("shared:11"), false},
	} {
		if got := propagates(c.ours, c.theirs, "/var/lib/kubelet/pods"); got != c.want {
			t.Errorf("%s: got %v", what, got)
		}
	}
}
