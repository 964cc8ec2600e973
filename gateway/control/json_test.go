package control

import (
	"cmp"
	"errors"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
)

func TestJSONAsPeopleSaveIt(t *testing.T) {
	want := &pb.ResizeVolumeRequest{Name: []byte("acme/db"), SizeBytes: 1 << 40}
	for _, text := range []string{`{"name":"acme/db","size_bytes":1099511627776}`, "\ufeff{\r\n \"size_bytes\": 1099511627776,\r\n \"name\": \"acme/db\"\r\n}\r\n"} {
		got := new(pb.ResizeVolumeRequest)
		if err := DecodeJSON([]byte(text), got); err != nil || !proto.Equal(got, want) {
			t.Errorf("%q gives %v, %v", text, got, err)
		}
	}
	for text, says := range map[string]string{
		`{"size":1}`: "size_bytes (integer)", `{"size_bytes":"10G"}`: `"/size_bytes"`, `{"name":"a","name":"b"}`: "duplicate", `name=a`: "no JSON",
		`{}{}`: "no JSON", strings.Repeat(" ", MaxRequestBytes+1): "at most",
	} {
		if err := DecodeJSON([]byte(text), new(pb.ResizeVolumeRequest)); !errors.Is(err, backend.ErrInvalid) || !strings.Contains(err.Error(), says) {
			t.Errorf("%.30q gives %v, want %q", text, err, says)
		}
	}
}

// What is accepted can be checked by the guard, and survives a round trip.
func FuzzDecodeJSON(f *testing.F) {
	rows := Rows()
	slices.SortFunc(rows, func(a, b Row) int { return cmp.Compare(a.Name(), b.Name()) })
	for i, row := range rows {
		empty, _ := protoregistry.GlobalTypes.FindMessageByName(row.Input().FullName())
		text, _ := EncodeJSON(empty.New().Interface())
		f.Add(uint8(i), text)
		f.Add(uint8(i), []byte{})
		f.Add(uint8(i), []byte(`{"place":{"name":"n","key":"k"}}`))
		f.Add(uint8(i), []byte(`{"names":["a@b",null]}`))
	}
	f.Fuzz(func(t *testing.T, call uint8, text []byte) {
		kind, _ := protoregistry.GlobalTypes.FindMessageByName(rows[int(call)%len(rows)].Input().FullName())
		req, again := kind.New().Interface(), kind.New().Interface()
		if err := DecodeJSON(text, req); err != nil {
			if !errors.Is(err, backend.ErrInvalid) {
				t.Fatal(err)
			}
			return
		}
		_ = checkPlaces(req.ProtoReflect())
		encoded, err := EncodeJSON(req)
		if len(encoded) <= MaxRequestBytes && (errors.Join(err, DecodeJSON(encoded, again)) != nil || !proto.Equal(req, again)) {
			t.Fatalf("%s comes back as %v: %v", encoded, again, err)
		}
	})
}
