//! `'connector' = 'camera'`: frames of live cameras and of video files, as PPM images.
//!
//! `ffmpeg` decodes each camera in a child process, so a decoder that crashes or hangs affects one camera. The rules of a
//! `live` camera are in `feed` and `clock`, without I/O. A `video` file is replayed exactly. `source` makes rows of both.

#[cfg(feature = "vision")]
mod address;
#[cfg(feature = "vision")]
mod clock;
#[cfg(feature = "vision")]
mod feed;
#[cfg(feature = "vision")]
mod ffmpeg;
#[cfg(feature = "vision")]
mod live;
mod options;
#[cfg(feature = "vision")]
mod pipes;
#[cfg(feature = "vision")]
mod playlist;
#[cfg(feature = "vision")]
mod source;
#[cfg(feature = "vision")]
mod tls_relay;
#[cfg(feature = "vision")]
mod video;
#[cfg(feature = "vision")]
mod video_reader;

#[cfg(feature = "vision")]
pub use ffmpeg::{DecodedFrame, FrameDecoder};
pub use options::CameraOptions;

use crate::connector::{
    Connector, ConnectorInfo, PlannedSource, SourceProperties, TableDeclaration, TableTraits, TableUse,
};
use crate::guarantee::Guarantee;
use ef_proto::connector::{CAMERA, OptionError, SinkGuarantee, SourceConnector, TableOptions};
use ef_proto::schema::{DataType, Field};

/// The source of camera frames.
pub struct CameraConnector;

const LIVE: Guarantee = Guarantee::source(
    SinkGuarantee::None,
    "live: frames since the last checkpoint and under overload are lost, and counted",
);
const RECORDED: Guarantee = Guarantee::source(SinkGuarantee::ExactlyOnce, "video files");
const INFO: ConnectorInfo = ConnectorInfo {
    name: CAMERA,
    help: "Frames of RTSP and MJPEG cameras, or of video files.",
    uses: &[TableUse::Read],
    options: options::OPTIONS,
    metadata: &["camera", "time", "file.name", "file.path"],
    guarantees: &[&LIVE, &RECORDED],
    features: &["vision"],
};

impl Connector for CameraConnector {
    fn info(&self) -> &ConnectorInfo {
        &INFO
    }

    fn plan_source(
        &self,
        table: &TableDeclaration<'_>,
        given: &mut TableOptions,
    ) -> Result<PlannedSource, OptionError> {
        let options = CameraOptions::parse(given)?;
        if !matches!(&table.columns.fields[..], [image] if image.ty == DataType::Bytes && image.nullable) {
            let what = "a camera needs one BYTES column that may be NULL; all others must be METADATA or computed";
            return Err(given.error("connector", what.into()));
        }

        let names: Vec<&str> = options.cameras.iter().map(|camera| camera.name.as_str()).collect();
        // Positions are stored by name, so cameras may be added, removed and moved.
        let identity = if options.is_live() { "live cameras" } else { "video files" }.into();
        let text = format!("camera {}", names.join(", "));
        Ok(PlannedSource::Described(SourceProperties {
            text,
            identity,
            bounded: !options.is_live(),
            ..SourceProperties::default()
        }))
    }

    fn check_metadata(&self, key: &str, field: &Field) -> Option<&'static str> {
        match key {
            "time" => (!field.ty.is_timestamp()).then_some("TIMESTAMP_LTZ(3)"),
            _ => (field.ty != DataType::String).then_some("STRING"),
        }
    }

    fn describe_source(&self, source: &SourceConnector, _: Option<&str>) -> TableTraits {
        INFO.derive_traits(if source.is_bounded() { &RECORDED } else { &LIVE })
    }

    #[cfg(feature = "vision")]
    fn open_source(
        &self,
        arguments: crate::connector::SourceArguments<'_>,
    ) -> crate::error::Result<Box<dyn crate::Source>> {
        let crate::connector::SourceArguments { mut opening, source, restored, clock } = arguments;
        let mut options = CameraOptions::parse(&mut opening.options)?;
        let place = opening.place;
        let is_live = options.is_live();
        let positions = source::restored(restored)?;
        options.cameras =
            options.cameras.into_iter().skip(place.index as usize).step_by(place.parallelism as usize).collect();

        let frames: Box<dyn source::FrameSupply> = if is_live {
            Box::new(live::LiveCameras::open(&options, place, &positions, clock)?)
        } else {
            Box::new(video::VideoFiles::open(&options, place, &positions, clock)?)
        };
        Ok(Box::new(source::CameraSource::new(source, &options, is_live, frames)))
    }
}
