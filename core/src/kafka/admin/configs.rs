//! Encoding and decoding of DescribeConfigs, AlterConfigs and IncrementalAlterConfigs. In this
//! module, a parameter named `v` is the request's API version.

pub mod group;
pub mod resources;

use crate::control::Extras;
use crate::control::image::StoredConfig;
use crate::control::kafka_settings::{self, DEFINITIONS, Edit, Kind};
use crate::kafka::codec::{Malformed, Reader, Writer};
use crate::kafka::{Code, repeats};
use crate::limits::{GROUP_SESSION_MS_MAX, GROUP_SESSION_MS_MIN, min_isr_default};
use std::collections::{BTreeMap, BTreeSet};

/// The resource type of a topic.
pub const OF_TOPIC: i8 = 2;
/// The resource type of a broker.
pub const OF_BROKER: i8 = 4;
/// The resource type of a group.
pub const OF_GROUP: i8 = 32;
/// Kafka's resource types for broker loggers and client metrics. This broker has no settings for
/// these resources.
pub const WITHOUT_SETTINGS: [i8; 2] = [8, 16];

/// Kafka's `ConfigSource` codes, which tell the client where a setting's value comes from.
const SET_FOR_TOPIC: i8 = 1;
const DEFAULT: i8 = 5;
const SET_FOR_GROUP: i8 = 8;

/// The maximum number of settings that a request can edit for one resource. The limit bounds the
/// size of the change that is sent to the controller.
const EDITS_MAX: usize = 4 * DEFINITIONS.len();

/// An error code with its message.
pub type Refused = (Code, String);

/// One setting in a response.
#[derive(Clone, Debug)]
pub struct Config {
    pub name: &'static str,
    kind: Kind,
    read_only: bool,
    set: Option<String>,
    default: String,
    /// The broker setting that holds the default, if there is one.
    default_name: &'static str,
}

impl Config {
    /// Returns all settings of a topic.
    pub fn of_topic(config: &StoredConfig) -> Vec<Self> {
        let settings = kafka_settings::describe(config)
            .into_iter()
            .map(|setting| Self {
                name: setting.definition.name,
                kind: setting.definition.kind,
                read_only: false,
                set: setting.set,
                default: setting.default,
                default_name: setting.definition.broker_name,
            });
        settings.collect()
    }

    /// Returns the settings of a broker: the defaults for new topics, and other settings that
    /// clients and tools look up.
    pub fn of_broker(
        id: i32,
        replication_factor: u32,
        partitions: u32,
        auto_create: bool,
    ) -> Vec<Self> {
        const INT: Kind = Kind::Int(i32::MIN, i32::MAX);
        let new_topic =
            StoredConfig::with_copies(replication_factor, min_isr_default(replication_factor));
        let defaults = Self::of_topic(&new_topic)
            .into_iter()
            .filter(|config| !config.default_name.is_empty());
        let defaults = defaults.map(|config| (config.default_name, config.kind, config.default));
        let others = [
            (
                "auto.create.topics.enable",
                Kind::Boolean,
                auto_create.to_string(),
            ),
            ("broker.id", INT, id.to_string()),
            (
                "default.replication.factor",
                INT,
                replication_factor.to_string(),
            ),
            ("delete.topic.enable", Kind::Boolean, true.to_string()),
            (
                "group.max.session.timeout.ms",
                INT,
                GROUP_SESSION_MS_MAX.to_string(),
            ),
            (
                "group.min.session.timeout.ms",
                INT,
                GROUP_SESSION_MS_MIN.to_string(),
            ),
            ("node.id", INT, id.to_string()),
            ("num.partitions", INT, partitions.to_string()),
        ];
        let config = |(name, kind, default)| Self {
            name,
            kind,
            read_only: true,
            set: None,
            default,
            default_name: name,
        };
        defaults.chain(others).map(config).collect()
    }

    /// Writes the fields that CreateTopics and DescribeConfigs have in common.
    pub(super) fn write<'a>(&self, to: &'a mut Writer) -> &'a mut Writer {
        let (value, source) = self
            .set
            .as_ref()
            .map_or((&self.default, DEFAULT), |set| (set, self.source()));
        let is_sensitive = false;
        to.string(self.name)
            .string(value)
            .i8(self.read_only.into())
            .i8(source)
            .i8(is_sensitive.into())
    }

    /// Returns the setting's synonyms, as Kafka calls them: the topic's own value if it is set,
    /// followed by the broker default. Each entry is a name, a value and a source.
    fn synonyms(&self) -> Vec<(&str, &str, i8)> {
        let set = self
            .set
            .as_deref()
            .map(|set| (self.name, set, self.source()));
        let default =
            (!self.default_name.is_empty()).then_some((self.default_name, &*self.default, DEFAULT));
        set.into_iter().chain(default).collect()
    }

    /// Returns the source of the setting's own value.
    fn source(&self) -> i8 {
        if group::is_changeable(self.name) {
            SET_FOR_GROUP
        } else {
            SET_FOR_TOPIC
        }
    }

    fn type_code(&self) -> i8 {
        match self.kind {
            Kind::Boolean => 1,
            Kind::Word(_) => 2,
            Kind::Int(..) => 3,
            Kind::Long(_) => 5,
            Kind::Ratio => 6,
            Kind::Policies | Kind::Replicas => 7,
        }
    }
}

/// A resource's type and name, and the names of the requested settings. An empty set requests all
/// settings.
pub type Wanted<'a> = ((i8, &'a str), BTreeSet<&'a str>);

/// Reads a DescribeConfigs request. Returns the resources and whether synonyms are requested.
///
/// # Errors
/// [`Malformed`].
pub fn describe_configs<'a>(from: &mut Reader<'a>) -> Result<(Vec<Wanted<'a>>, bool), Malformed> {
    let resources = from.list(|from| {
        let wanted = (
            (from.i8()?, from.string()?),
            BTreeSet::from_iter(from.list(Reader::string)?.unwrap_or_default()),
        );
        from.tags()?;
        Ok(wanted)
    });
    let resources = repeats::merged(
        resources?.unwrap_or_default(),
        |first: &mut BTreeSet<_>, later| {
            if first.is_empty() || later.is_empty() {
                first.clear()
            } else {
                first.extend(later)
            }
        },
    );
    Ok((resources, from.bool()?))
}

/// The result for one resource.
#[derive(Clone, Debug)]
pub struct OfResource<T> {
    /// The resource's type.
    pub kind: i8,
    /// The resource's name.
    pub name: String,
    pub result: Result<T, Refused>,
}

impl<T> OfResource<T> {
    fn write<'a>(&self, to: &'a mut Writer) -> &'a mut Writer {
        write_error(to, &self.result, true)
            .i8(self.kind)
            .string(&self.name)
    }
}

/// Writes a result's error code, and its message if the version has one.
pub(super) fn write_error<'a, T>(
    to: &'a mut Writer,
    result: &Result<T, Refused>,
    has_message: bool,
) -> &'a mut Writer {
    let error = result.as_ref().err();
    to.i16(error.map_or(Code::None, |(code, _)| *code) as i16);
    if has_message {
        to.nullable_string(error.map(|(_, message)| message.as_str()))
    } else {
        to
    }
}

/// Writes a DescribeConfigs response.
pub fn configs(to: &mut Writer, v: i16, all: &[OfResource<Vec<Config>>], with_synonyms: bool) {
    to.i32(0).list(all, |to, resource| {
        resource.write(to).list(
            resource.result.as_deref().unwrap_or_default(),
            |to, config| {
                let synonyms = if with_synonyms {
                    config.synonyms()
                } else {
                    Vec::new()
                };
                config
                    .write(to)
                    .list(&synonyms, |to, (name, value, source)| {
                        to.string(name).string(value).i8(*source).tags();
                    });
                if v >= 3 {
                    to.i8(config.type_code()).nullable_string(None);
                }
                to.tags();
            },
        );
        to.tags();
    });
    to.tags();
}

/// Reads an AlterConfigs or IncrementalAlterConfigs request. Returns the edits and the
/// validate-only flag.
///
/// # Errors
/// [`Malformed`].
pub fn alter_configs(
    from: &mut Reader<'_>,
    incremental: bool,
) -> Result<(Vec<OfResource<Extras>>, bool), Malformed> {
    let resources = from.list(|from| {
        let resource = (from.i8()?, from.string()?);
        let edits = from.list(|from| {
            let edit = (
                from.string()?,
                if incremental { from.i8()? } else { 0 },
                from.nullable_string()?,
            );
            from.tags()?;
            Ok(edit)
        });
        let edits = edits?.unwrap_or_default();
        from.tags()?;
        Ok((
            resource,
            collect(&edits).map(|edits| Extras {
                reset: !incremental,
                edits,
                ..Extras::default()
            }),
        ))
    });
    let resources = repeats::merged(resources?.unwrap_or_default(), |first, _| {
        *first = Err((
            Code::InvalidRequest,
            "the request names this resource more than once".to_owned(),
        ));
    });
    let resources = resources
        .into_iter()
        .map(|((kind, name), result)| OfResource {
            kind,
            name: name.to_owned(),
            result,
        });
    Ok((resources.collect(), from.bool()?))
}

fn collect(all: &[(&str, i8, Option<&str>)]) -> Result<BTreeMap<String, Edit>, Refused> {
    check_count(all.len())?;
    let mut edits = BTreeMap::new();
    for (name, operation, value) in all {
        let invalid = |why: &str| Err((Code::InvalidRequest, format!("{name} {why}")));
        let edit = match (operation, value.map(str::to_owned)) {
            (0, Some(value)) => Edit::Set(value),
            (1, _) => Edit::Delete,
            (2, Some(value)) => Edit::Append(value),
            (3, Some(value)) => Edit::Subtract(value),
            (0 | 2 | 3, None) => return invalid("has no value"),
            _ => return invalid("has an unknown operation"),
        };
        if edits.insert((*name).to_owned(), edit).is_some() {
            return invalid("is named more than once");
        }
    }
    Ok(edits)
}

pub(super) fn check_count(edits: usize) -> Result<(), Refused> {
    if edits <= EDITS_MAX {
        return Ok(());
    }
    Err((
        Code::InvalidConfig,
        format!("at most {EDITS_MAX} settings can be named for one resource"),
    ))
}

/// Writes an AlterConfigs or IncrementalAlterConfigs response.
pub fn altered(to: &mut Writer, all: &[OfResource<()>]) {
    to.i32(0).list(all, |to, resource| {
        resource.write(to).tags();
    });
    to.tags();
}
