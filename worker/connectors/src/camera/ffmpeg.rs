//! Runs ffmpeg for one camera, and reads its frames: PPM images on standard output, and their times on a second pipe.
//!
//! The address of a network camera goes to standard input, so its password is in no process listing. A job chooses neither the
//! executable nor any argument, and the allowed protocols and formats exclude playlists, which could name other files or hosts.
//! They also exclude TLS, which is left to the [relay](super::tls_relay), so that no redirect leads to an unverified server.

use super::address::RevealedAddress;
use super::options::{CameraAddress, CameraKind, CameraOptions};
use super::pipes::{PipedChild, ReadLimit, SECOND_OUTPUT};
use super::playlist::Playlist;
use crate::error::{Error, ErrorCode, Result};
use crate::metrics::steady_ms;
use crate::net::guard::AddressGuard;
use crate::secrets::SecretResolver;
use ef_vision::IMAGE_BYTES_MAX;
use std::io::{self, ErrorKind};
use std::process::Command;
use std::sync::atomic::AtomicBool;

const VARIABLE: &str = "EDGEFLOW_FFMPEG";
const VERSION_MIN: (u32, u32) = (5, 1);
const INSTALL_HINT: &str = "install version 5.1 or later with `sh deploy/setup.sh vision`, or set EDGEFLOW_FFMPEG";

/// The variables that ffmpeg and hardware decoders need. The others hold the worker's secrets and proxies.
const PASSED_VARIABLES: [&str; 5] = ["PATH", "LD_LIBRARY_PATH", "LIBVA_", "CUDA_", "NVIDIA_"];

const FILE_FORMATS: &str = "mov,matroska,avi,mpegts,mpeg,flv,asf,ogg,ivf,h264,hevc,m4v,mjpeg,mpjpeg,jpeg_pipe,image2,dhav,gif,nut,yuv4mpegpipe";

/// The longest PPM header, and the longest line with a frame's time.
const LINE_BYTES_MAX: usize = 1024;

/// One frame as ffmpeg has decoded it.
pub struct DecodedFrame {
    /// The time by the stream's own clock.
    pub stream_ms: i64,
    pub ppm: Vec<u8>,
}

/// Where a decoder is in the search for its first complete frame.
///
/// After a start between key frames, the decoders of H.265 and MPEG-4 paint the changes onto grey. ffmpeg is then started again,
/// with a filter that waits for a key frame. That filter cannot be the rule: H.264 with intra refresh has no key frames, and a
/// cut MP4 file hides its first one.
enum StreamStart {
    Unchecked { options: Box<CameraOptions>, seek_ms: u64 },
    AwaitingKeyFrame,
    Complete,
}

/// A running ffmpeg that decodes one camera or file. It must be used and dropped by the thread that opened it.
pub struct FrameDecoder {
    child: PipedChild,
    address: RevealedAddress,
    kind: CameraKind,
    start: StreamStart,
    /// The bytes that were read ahead from the images and from their times.
    unread: [Vec<u8>; 2],
}

impl FrameDecoder {
    /// Starts ffmpeg; for a file, `seek_ms` after its beginning. The error is `Unavailable` if a later attempt may succeed.
    pub fn open(
        camera: &CameraAddress,
        options: &CameraOptions,
        secrets: &SecretResolver,
        seek_ms: u64,
    ) -> Result<FrameDecoder> {
        let mut address = reveal_address(camera, options, secrets)?;
        if camera.kind == CameraKind::File {
            address = address.with_path(&Playlist::list_files(&address)?.paths[0]);
        }
        FrameDecoder::start_decoding(address, camera.kind, options, seek_ms, false)
    }

    pub(super) fn open_file(address: &RevealedAddress, options: &CameraOptions, seek_ms: u64) -> Result<FrameDecoder> {
        FrameDecoder::start_decoding(address.clone(), CameraKind::File, options, seek_ms, false)
    }

    fn start_decoding(
        address: RevealedAddress,
        kind: CameraKind,
        options: &CameraOptions,
        seek_ms: u64,
        awaits_key_frame: bool,
    ) -> Result<FrameDecoder> {
        let mut command = build_command();
        command.args("-v error -nostdin -filter_complex_threads 1 -threads 1".split(' '));
        command.args(["-hwaccel", options.hwaccel].iter().filter(|_| options.hwaccel != "none"));
        command.args(["-skip_frame", "nokey"].iter().filter(|_| options.keyframes_only));
        let mut script = input(&mut command, kind, &address.url, options.timeout_ms, seek_ms);
        script.extend(address.host.iter().map(|host| format!("option headers 'Host: {host}'\n")));
        outputs(&mut command, options, awaits_key_frame);

        let start = if awaits_key_frame {
            StreamStart::AwaitingKeyFrame
        } else {
            StreamStart::Unchecked { options: Box::new(options.clone()), seek_ms }
        };
        Ok(FrameDecoder { start, ..FrameDecoder::spawn_child(command, &script, address, kind)? })
    }

    /// The time in its stream at which a file's last frame ends. The file is read, but not decoded. None: it has no times.
    pub(super) fn find_end_ms(address: &RevealedAddress, limit: ReadLimit<'_>) -> Result<Option<i64>> {
        let mut command = build_command();
        command.args(["-v", "error", "-nostdin"]);
        input(&mut command, CameraKind::File, &address.url, 0, 0);
        command.args("-map 0:v:0 -c copy -f framecrc pipe:1".split(' '));
        let mut packets = FrameDecoder::spawn_child(command, "", address.clone(), CameraKind::File)?;

        let mut tick_ms = None;
        let mut end_ticks = None;
        loop {
            match packets.line(0, limit) {
                Ok(line) if line.starts_with('#') => tick_ms = tick_ms.or(parse_tick_ms(&line)),
                Ok(line) => end_ticks = end_ticks.max(parse_packet_end(&line)),
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => break,
                Err(error) => return Err(unavailable(format!("the output of ffmpeg cannot be read: {error}"))),
            }
        }

        if packets.child.status(limit).is_none_or(|status| status.code().is_none()) {
            return Err(unavailable("ffmpeg has died".into()));
        }
        let end_ms = end_ticks.zip(tick_ms).map(|(ticks, tick_ms)| (ticks as f64 * tick_ms).round() as i64);
        Ok(end_ms.filter(|ms| ms.unsigned_abs() < 1 << 53))
    }

    fn spawn_child(command: Command, script: &str, address: RevealedAddress, kind: CameraKind) -> Result<FrameDecoder> {
        let child = PipedChild::spawn(command, script).map_err(|error| match error.kind() {
            ErrorKind::NotFound | ErrorKind::PermissionDenied => {
                Error::invalid(format!("ffmpeg cannot be started ({error}); {INSTALL_HINT}"))
            }
            _ => unavailable(format!("ffmpeg cannot be started: {error}")),
        })?;
        Ok(FrameDecoder { child, address, kind, start: StreamStart::Complete, unread: Default::default() })
    }

    /// Waits at most `wait_ms` for the next frame. None: a file has ended. The end of a live stream is an error, although ffmpeg
    /// exits with 0.
    pub fn next(&mut self, wait_ms: u64, is_cancelled: &AtomicBool) -> Result<Option<DecodedFrame>> {
        let limit = ReadLimit { deadline_ms: steady_ms().saturating_add_unsigned(wait_ms), is_cancelled };
        let cause = match self.frame(limit) {
            Ok(frame) => {
                if let StreamStart::Unchecked { options, seek_ms } =
                    std::mem::replace(&mut self.start, StreamStart::Complete)
                    && self.lacks_key_frame(&frame)
                {
                    *self = FrameDecoder::start_decoding(self.address.clone(), self.kind, &options, seek_ms, true)?;
                    return self.next(wait_ms, is_cancelled);
                }
                return Ok(Some(frame));
            }
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => match self.child.status(limit) {
                Some(status) if status.success() && self.kind == CameraKind::File => return Ok(None),
                Some(status) if status.code().is_none() => {
                    return Err(unavailable(format!("ffmpeg has died ({status})")));
                }
                status => {
                    if status.is_some_and(|status| !status.success()) {
                        check_version(limit)?;
                    }
                    if self.kind == CameraKind::File {
                        return Err(Error::invalid(self.complaint().unwrap_or_else(|| "ffmpeg has failed".into())));
                    }
                    self.complaint().unwrap_or_else(|| "its stream has ended".into())
                }
            },
            Err(error) if error.kind() == ErrorKind::TimedOut => match self.start {
                StreamStart::AwaitingKeyFrame => format!(
                    "no key frame has arrived for {} s; shorten the camera's key frame interval, or raise 'timeout'",
                    wait_ms / 1000
                ),
                _ => format!("no frame has arrived for {} s", wait_ms / 1000),
            },
            Err(error) => format!("the output of ffmpeg cannot be read: {error}"),
        };
        Err(unavailable(self.address.relay.as_ref().and_then(|relay| relay.find_failure()).unwrap_or(cause)))
    }

    /// Whether a decoder that paints onto grey has reported an error before its first frame, or that frame is mostly this grey.
    fn lacks_key_frame(&self, first: &DecodedFrame) -> bool {
        let errors = String::from_utf8_lossy(&self.child.errors);
        if ["[hevc @", "[mpeg4 @", "[mpeg2video @"].iter().any(|decoder| errors.contains(decoder)) {
            return true;
        }

        let pixels = first.ppm.as_rchunks::<3>().1;
        let grey_pixels = pixels.iter().filter(|pixel| matches!(pixel, [128, 128, 128] | [130, 130, 130]));
        self.kind == CameraKind::Rtsp && grey_pixels.count() > pixels.len() / 2
    }

    /// The first errors that ffmpeg has reported, without secrets and memory addresses.
    pub fn complaint(&self) -> Option<String> {
        let errors = String::from_utf8_lossy(&self.child.errors);
        // An incomplete last line may end in a part of a secret, which would not be recognized.
        let lines = errors.split_inclusive('\n').filter(|line| line.ends_with('\n') && !line.starts_with(' '));
        let mut lines: Vec<&str> =
            lines.map(|line| line.rsplit("] ").next().unwrap_or(line).trim_start_matches("pipe:0: ").trim()).collect();
        lines.retain(|line| !line.is_empty() && !line.starts_with("Impossible to open"));
        lines.dedup();
        // After a damaged stream, the last lines tell why it has ended.
        let lines = &lines[lines.len().saturating_sub(2)..];
        (!lines.is_empty()).then(|| self.address.hide(&lines.join("; ")).chars().take(300).collect())
    }

    fn frame(&mut self, limit: ReadLimit<'_>) -> io::Result<DecodedFrame> {
        let invalid = || io::Error::from(ErrorKind::InvalidData);
        let header = [self.line(0, limit)?, self.line(0, limit)?, self.line(0, limit)?];
        let mut sides = header[1].split_whitespace().map(str::parse::<usize>);
        let bytes = sides
            .try_fold(3usize, |bytes, side| bytes.checked_mul(side.ok()?))
            .filter(|bytes| *bytes <= IMAGE_BYTES_MAX);
        let mut ppm = header.concat().into_bytes();
        let length = ppm.len() + bytes.ok_or_else(invalid)?;
        let ahead = self.unread[0].len().min(length - ppm.len());
        ppm.extend(self.unread[0].drain(..ahead));

        let mut filled = ppm.len();
        ppm.resize(length, 0);
        while filled < length {
            filled += self.read(0, &mut ppm[filled..], limit)?;
        }

        loop {
            // After its comments, `framecrc` writes the stream, the decoding time, the presentation time and more.
            let line = self.line(1, limit)?;
            if !line.starts_with('#') {
                let stream_ms = line.split(',').nth(2).and_then(|time| time.trim().parse().ok());
                return Ok(DecodedFrame {
                    stream_ms: stream_ms.filter(|ms: &i64| ms.unsigned_abs() < 1 << 53).ok_or_else(invalid)?,
                    ppm,
                });
            }
        }
    }

    /// The next line of an output, with its line end.
    fn line(&mut self, output: usize, limit: ReadLimit<'_>) -> io::Result<String> {
        loop {
            if let Some(end) = memchr::memchr(b'\n', &self.unread[output]) {
                return Ok(self.unread[output].drain(..=end).map(char::from).collect());
            }
            if self.unread[output].len() > LINE_BYTES_MAX {
                return Err(ErrorKind::InvalidData.into());
            }
            let mut buffer = [0; 256];
            let length = self.read(output, &mut buffer, limit)?;
            self.unread[output].extend_from_slice(&buffer[..length]);
        }
    }

    fn read(&mut self, output: usize, buffer: &mut [u8], limit: ReadLimit<'_>) -> io::Result<usize> {
        Some(self.child.read(output, buffer, limit)?)
            .filter(|length| *length > 0)
            .ok_or_else(|| ErrorKind::UnexpectedEof.into())
    }
}

pub(super) fn reveal_address(
    camera: &CameraAddress,
    options: &CameraOptions,
    secrets: &SecretResolver,
) -> Result<RevealedAddress> {
    RevealedAddress::new(camera, options, secrets, AddressGuard::of_process()).map_err(unavailable)
}

/// Parses the comment of `framecrc` with the unit of its times, such as `#tb 0: 1/90000`.
fn parse_tick_ms(line: &str) -> Option<f64> {
    let (seconds, ticks) = line.strip_prefix("#tb 0:")?.trim().split_once('/')?;
    Some(1000.0 * seconds.parse::<f64>().ok()? / ticks.parse::<f64>().ok()?)
}

/// Adds the time and the duration in a line of `framecrc`. A missing presentation time is the least integer.
fn parse_packet_end(line: &str) -> Option<i64> {
    let mut fields = line.split(',').skip(1).map_while(|field| field.trim().parse::<i64>().ok());
    let decoding_time = fields.next()?;
    let presentation_time = fields.next()?;
    decoding_time.max(presentation_time).checked_add(fields.next()?)
}

fn build_command() -> Command {
    let passed = std::env::vars_os()
        .filter(|(name, _)| PASSED_VARIABLES.iter().any(|it| name.as_encoded_bytes().starts_with(it.as_bytes())));

    let mut command = Command::new(std::env::var_os(VARIABLE).unwrap_or_else(|| "ffmpeg".into()));
    command.env_clear().envs(passed);
    command
}

fn check_version(limit: ReadLimit<'_>) -> Result<()> {
    match find_version(limit).filter(|version| *version < VERSION_MIN) {
        Some((major, minor)) => Err(Error::invalid(format!("ffmpeg {major}.{minor} is too old; {INSTALL_HINT}"))),
        None => Ok(()),
    }
}

/// The major and minor version of ffmpeg. None for a build without a release number.
fn find_version(limit: ReadLimit<'_>) -> Option<(u32, u32)> {
    let mut command = build_command();
    command.arg("-version");
    let mut output = [0; 64];
    let length = PipedChild::spawn(command, "").ok()?.read(0, &mut output, limit).ok()?;

    let output = String::from_utf8_lossy(&output[..length]);
    let mut numbers =
        output.strip_prefix("ffmpeg version ")?.trim_start_matches('n').split(|it: char| !it.is_ascii_digit());
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

fn unavailable(message: String) -> Error {
    Error::new(ErrorCode::Unavailable, message)
}

/// Adds the arguments for the input, and returns the script for standard input.
fn input(command: &mut Command, kind: CameraKind, url: &str, timeout_ms: u64, seek_ms: u64) -> String {
    let (protocols, formats, settings) = match kind {
        CameraKind::File => {
            // With `-copyts`, a frame has the same time whether or not ffmpeg has skipped to it.
            command.args(["-protocol_whitelist", "file", "-format_whitelist", FILE_FORMATS, "-copyts"]);
            command
                .args(["-ss".into(), format!("{seek_ms}ms")].iter().filter(|_| seek_ms > 0))
                .args(["-i", &format!("file:{url}")]);
            return String::new();
        }
        CameraKind::Device => {
            command.args(["-f", "v4l2", "-i", url]);
            return String::new();
        }
        CameraKind::Rtsp => {
            ("pipe,rtsp,rtp,tcp", "concat,rtsp,mpegts", "option rtsp_transport tcp\noption allowed_media_types video\n")
        }
        // MJPEG has no times of its own.
        CameraKind::Mjpeg => {
            ("pipe,http,tcp", "concat,mpjpeg,mjpeg,jpeg_pipe", "option use_wallclock_as_timestamps 1\n")
        }
    };

    command.args(["-protocol_whitelist", protocols, "-format_whitelist", formats]);
    command.args("-analyzeduration 500000 -fpsprobesize 0 -safe 0 -f concat -i pipe:0".split(' '));
    let quoted = url.replace('\'', r"'\''");
    let timeout_us = timeout_ms * 1000;
    format!(
        "ffconcat version 1.0\nfile '{quoted}'\noption timeout {timeout_us}\noption analyzeduration 1000000\noption fpsprobesize 0\n{settings}"
    )
}

fn outputs(command: &mut Command, CameraOptions { fps, width, .. }: &CameraOptions, awaits_key_frame: bool) {
    let skip = if awaits_key_frame { "select=key+not(isnan(prev_selected_t))," } else { "" };

    // The first frame of each period is selected. The filter `fps` would invent frames while a camera stalls.
    let select =
        format!(r"select=isnan(prev_selected_t)+not(eq(floor(t*{fps}+1e-6)\,floor(prev_selected_t*{fps}+1e-6)))");
    command
        .arg("-filter_complex")
        .arg(format!(r"[0:v]{skip}{select},scale=min({width}\,iw):-2,format=rgb24,split[images][times]"));
    for (stream, codec, format, descriptor) in
        [("images", "ppm", "image2pipe", 1), ("times", "wrapped_avframe", "framecrc", SECOND_OUTPUT)]
    {
        let common = "-threads 1 -fps_mode passthrough -enc_time_base 1:1000 -flush_packets 1";
        command.args(format!("-map [{stream}] {common} -c:v {codec} -f {format} pipe:{descriptor}").split(' '));
    }
}
