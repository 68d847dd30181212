//! The options of a table of cameras.

use ef_proto::connector::{OptionError, OptionSpec, TableOptions, parse_duration_ms, parse_instant_ms};
use ef_proto::secret::SecretTemplate;

/// Each camera is a process and a thread.
const CAMERAS_MAX: usize = 256;

/// The name of the camera of the option `url`.
const UNNAMED: &str = "camera";

const ADDRESS: &str =
    "'rtsp://host/path', rtsps, http or https (MJPEG), a device like '/dev/video0', or a video file, folder or glob";

const URL: OptionSpec = OptionSpec::new("url", ADDRESS, "The address of the only camera, whose name is `camera`.");
const NAMED_URL: OptionSpec = OptionSpec::new("url.NAME", ADDRESS, "The address of the camera NAME.");
const USERNAME: OptionSpec =
    OptionSpec::new("username", OptionSpec::TEXT, "The user name for all cameras of the table.");
const PASSWORD: OptionSpec = OptionSpec::new("password", OptionSpec::SECRET, "The password of that user.");
const CA: OptionSpec = OptionSpec::new(
    "tls.ca.pem",
    "PEM text",
    "CA certificates for verifying the cameras, or their own certificates. Defaults to the system's root certificates.",
);
const FPS: OptionSpec = OptionSpec::new(
    "fps",
    "a number from 0.01 to 1000",
    "Maximum number of frames per second of each camera. No frame is repeated to fill a gap.",
)
.or("5");
const WIDTH: OptionSpec =
    OptionSpec::new("width", "a number from 16 to 4096", "Wider frames are reduced to this width.").or("640");
const STILL: OptionSpec = OptionSpec::new(
    "still.interval",
    OptionSpec::DURATION,
    "While the picture does not change, only one frame is emitted in this time; '0 s' emits all.",
)
.or("1 s");
const KEYFRAMES: OptionSpec = OptionSpec::new(
    "keyframes-only",
    OptionSpec::FLAG,
    "Decodes only key frames, which is cheap but too slow for tracking.",
)
.or("false");
const HWACCEL: OptionSpec = OptionSpec::new(
    "hwaccel",
    "'none', 'auto', 'cuda', 'vaapi', 'qsv', 'drm', 'rkmpp' or 'videotoolbox'",
    "The hardware decoder that ffmpeg uses.",
)
.or("none");
const TIMEOUT: OptionSpec =
    OptionSpec::new("timeout", "a duration from '1 s' to '1 h'", "A camera without a frame for this long is offline.")
        .or("10 s");
const FROZEN: OptionSpec = OptionSpec::new(
    "frozen.timeout",
    OptionSpec::DURATION,
    "A live camera that repeats one picture for this long is reported as frozen; '0 s' never reports it.",
)
.or("15 s");
const START: OptionSpec = OptionSpec::new(
    "file.start-time",
    "a time like '2026-03-14 06:00:00', in UTC",
    "The time of a video file's first frame.",
)
.or("1970-01-01 00:00:00");
const SPEED: OptionSpec = OptionSpec::new(
    "file.speed",
    "a number from 0.01 to 1000",
    "Plays video files at most this many times as fast as they were recorded; if unset, as fast as possible.",
);

pub const OPTIONS: &[&OptionSpec] = &[
    &URL, &NAMED_URL, &USERNAME, &PASSWORD, &CA, &FPS, &WIDTH, &STILL, &KEYFRAMES, &HWACCEL, &TIMEOUT, &FROZEN, &START,
    &SPEED,
];

/// How a camera is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CameraKind {
    Rtsp,
    Mjpeg,
    Device,
    File,
}

/// One camera of a table.
#[derive(Clone, Debug)]
pub struct CameraAddress {
    pub name: String,
    pub kind: CameraKind,
    pub url: SecretTemplate,
}

/// The parsed options of a table of cameras.
#[derive(Clone, Debug)]
pub struct CameraOptions {
    /// Sorted by name.
    pub cameras: Vec<CameraAddress>,
    pub username: Option<SecretTemplate>,
    pub password: Option<SecretTemplate>,
    pub ca: Option<SecretTemplate>,
    pub fps: f64,
    pub width: u32,
    pub still_interval_ms: u64,
    pub keyframes_only: bool,
    pub hwaccel: &'static str,
    pub timeout_ms: u64,
    pub frozen_timeout_ms: u64,
    pub start_ms: i64,
    pub speed: Option<f64>,
}

impl CameraOptions {
    pub fn parse(options: &mut TableOptions) -> Result<CameraOptions, OptionError> {
        let unnamed =
            URL.template(options)?.map(|url| (URL.name.to_owned(), UNNAMED.to_owned(), url.as_str().to_owned()));
        let named = options.with_prefix("url.").into_iter().map(|(name, url)| (format!("url.{name}"), name, url));
        let mut cameras: Vec<CameraAddress> = Vec::new();

        for (key, name, url) in unnamed.into_iter().chain(named) {
            let wrong = |what: String| options.error(&key, format!("option '{key}': {what}"));
            let kind = CameraKind::of(&url).map_err(wrong)?;
            if cameras.first().is_some_and(|first| (first.kind == CameraKind::File) != (kind == CameraKind::File)) {
                return Err(wrong("one table reads either live cameras or video files".into()));
            }
            if name.is_empty() || cameras.len() == CAMERAS_MAX || cameras.iter().any(|camera| camera.name == name) {
                return Err(wrong(format!("a table takes at most {CAMERAS_MAX} cameras, each with a name of its own")));
            }

            cameras.push(CameraAddress {
                name,
                kind,
                url: SecretTemplate::parse(&url).map_err(|error| wrong(error.to_string()))?,
            });
        }

        if cameras.is_empty() {
            return Err(URL.missing(options));
        }

        cameras.sort_by(|a, b| a.name.cmp(&b.name));
        let username = USERNAME.template(options)?;
        let password = PASSWORD.secret(options)?;
        if password.is_some() && username.is_none() {
            return Err(USERNAME.missing(options));
        }

        let ca = CA.template(options)?;
        let has_tls =
            |camera: &CameraAddress| ["rtsps://", "https://"].iter().any(|it| camera.url.as_str().starts_with(it));
        if ca.is_some() && !cameras.iter().any(has_tls) {
            return Err(
                CA.error(options, "option 'tls.ca.pem' is set, but no camera uses TLS; use 'rtsps://…' or 'https://…'")
            );
        }

        let rate = |text: &str| text.trim().parse().ok().filter(|rate| (0.01..=1000.0).contains(rate));
        let decoders = ["none", "auto", "cuda", "vaapi", "qsv", "drm", "rkmpp", "videotoolbox"];
        Ok(CameraOptions {
            cameras,
            username,
            password,
            ca,
            fps: FPS.get(options, rate)?,
            width: WIDTH.get(options, |text| text.trim().parse().ok().filter(|width| (16..=4096).contains(width)))?,
            still_interval_ms: STILL.duration_ms(options)?,
            keyframes_only: KEYFRAMES.flag(options)?,
            hwaccel: HWACCEL.choice(options, decoders.map(|name| (name, name)))?,
            timeout_ms: TIMEOUT
                .get(options, |text| parse_duration_ms(text).filter(|ms| (1_000..=3_600_000).contains(ms)))?,
            frozen_timeout_ms: FROZEN.duration_ms(options)?,
            start_ms: START.get(options, parse_instant_ms)?,
            speed: SPEED.read(options, rate)?,
        })
    }

    pub fn is_live(&self) -> bool {
        self.cameras.iter().any(|camera| camera.kind != CameraKind::File)
    }
}

impl CameraKind {
    /// Checks an address. The error does not repeat it, because it may contain a password.
    pub(super) fn of(url: &str) -> Result<CameraKind, String> {
        if url.is_empty() || url.contains(char::is_control) {
            return Err(format!(
                "the address is empty or contains a line end or another control character; accepted: {ADDRESS}"
            ));
        }

        let Some((scheme, rest)) = url.split_once("://") else {
            return Ok(if url.starts_with("/dev/video") || url.starts_with("/dev/v4l/") {
                CameraKind::Device
            } else {
                CameraKind::File
            });
        };

        let kind = match scheme {
            "file" => return Ok(CameraKind::File),
            "rtsp" | "rtsps" => CameraKind::Rtsp,
            "http" | "https" => CameraKind::Mjpeg,
            _ => return Err(format!("the address has an unknown scheme; accepted: {ADDRESS}")),
        };

        // A password may contain a slash, so an `@` counts anywhere before the query.
        if rest.split('?').next().is_some_and(|front| front.contains('@')) {
            Err("the address contains a user or password; use 'username' and 'password' = '${secret:name}', and \
                 write any other `@` as %40"
                .into())
        } else {
            Ok(kind)
        }
    }
}
